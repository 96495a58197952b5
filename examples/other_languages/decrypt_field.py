"""A Python service that decrypts a field with a key ring, and continues the publisher's trace.

Run `pip install babelqueue redis cryptography opentelemetry-sdk`. Set QUEUE_KEY to the newest key,
and during a rotation set OLD_QUEUE_KEYS to the earlier keys, separated by spaces.
"""

import base64
import copy
import os

from babelqueue import BabelQueue, otel
from babelqueue.gdpr import unprotect
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from opentelemetry.sdk.trace import TracerProvider

SCHEMA = {"properties": {"email": {"x-gdpr-sensitive": True}}}

class KeyRing:
    def __init__(self, keys: list[str]) -> None:
        self.keys = [AESGCM(base64.b64decode(key)) for key in keys]

    def decrypt(self, text: str) -> bytes:
        raw = base64.b64decode(text)
        nonce, ciphertext = raw[:12], raw[12:]
        # A ciphertext does not name its key, so try each one.
        for key in self.keys:
            try:
                return key.decrypt(nonce, ciphertext, None)
            except InvalidTag:
                continue
        raise ValueError("none of the keys fits")

ring = KeyRing([os.environ["QUEUE_KEY"], *os.environ.get("OLD_QUEUE_KEYS", "").split()])
tracer = TracerProvider().get_tracer("users")  # add your exporter to the provider
app = BabelQueue("redis://localhost:6379", queue="users", dead_letter=True, retry_backoff=2)

def welcome(data: dict, meta: dict) -> None:
    # `unprotect` works in place, and a retry would store the decrypted fields.
    user = copy.deepcopy(data)
    unprotect(user, SCHEMA, ring)
    print(user["email"])
    # Pass on only the id, because nothing would encrypt the address in the new message.
    welcomed = {"id": user["id"]}
    otel.publish(tracer, app, "urn:babel:users:welcomed", welcomed, queue="audit", system="redis")

app.register("urn:babel:users:created", otel.wrap_handler(tracer, welcome, system="redis"))
app.run()
