<?php

// Lets PHP decrypt this library's fields. PHP's OpenSslCipher puts the authentication tag before
// the encrypted bytes, and this wrapper puts it last. Deploy it to your PHP consumers first.
// Pass $cipher to Gdpr::protect and Gdpr::unprotect.

use BabelQueue\Gdpr\{Cipher, CipherException, OpenSslCipher};

final class TagLastCipher implements Cipher
{
    public function __construct(private Cipher $inner) {}

    public function encrypt(string $plaintext): string
    {
        $bytes = base64_decode($this->inner->encrypt($plaintext));
        return self::rotate($bytes, 16);
    }

    public function decrypt(string $ciphertext): string
    {
        $bytes = (string) base64_decode($ciphertext, true);
        try {
            return $this->inner->decrypt(self::rotate($bytes, -16));
        } catch (CipherException) {
            return $this->inner->decrypt($ciphertext); // PHP's own order
        }
    }

    /** Keeps the nonce, cuts the rest at $at, and swaps its two parts. */
    private static function rotate(string $bytes, int $at): string
    {
        $rest = substr($bytes, 12);
        $swapped = substr($rest, $at) . substr($rest, 0, $at);
        return base64_encode(substr($bytes, 0, 12) . $swapped);
    }
}

$key = base64_decode(getenv('QUEUE_KEY')); // PHP takes the raw bytes
$cipher = new TagLastCipher(new OpenSslCipher($key));
