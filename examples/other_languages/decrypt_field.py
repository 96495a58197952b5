"""A Python worker that decrypts a field which this library has encrypted.

Run `pip install babelqueue redis cryptography`, and set QUEUE_KEY to the publisher's key.
"""

import base64
import copy
import os

from babelqueue import BabelQueue
from babelqueue.gdpr import unprotect
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

SCHEMA = {"properties": {"email": {"x-gdpr-sensitive": True}}}
aes = AESGCM(base64.b64decode(os.environ["QUEUE_KEY"]))
app = BabelQueue("redis://localhost:6379", queue="users", dead_letter=True)

class Cipher:
    def decrypt(self, text):
        raw = base64.b64decode(text)  # a 12-byte nonce comes first
        return aes.decrypt(raw[:12], raw[12:], None)

@app.handler("urn:babel:users:created")
def welcome(data, meta):
    # `unprotect` works in place, and a retry would store the decrypted fields.
    user = copy.deepcopy(data)
    unprotect(user, SCHEMA, Cipher())
    print(user["email"])

app.run()
