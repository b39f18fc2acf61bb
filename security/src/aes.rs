//! AES-GCM for each supported key size, from `aes-gcm` or, with its feature, `aws-lc-rs`.
//!
//! Both ciphers erase their keys when dropped, and have the same methods:
//! - `encrypt` works in place, and returns `None` if the content exceeds AES-GCM's length limit.
//! - `decrypt` works in place. If the tag is invalid, it returns `false` and leaves the content
//!   unchanged, so that the caller can try another key.

#[cfg(feature = "aws-lc-rs")]
pub(crate) use aws_lc::Cipher;
#[cfg(not(feature = "aws-lc-rs"))]
pub(crate) use rust_crypto::Cipher;

/// The length in bytes of the authentication tag, which follows the ciphertext.
pub const TAG: usize = 16;

const LENGTH: &str = "a key has the length that its size says";

#[cfg(any(test, not(feature = "aws-lc-rs")))]
mod rust_crypto {
    use aes_gcm::aead::AeadInOut;
    use aes_gcm::aes::Aes192;
    use aes_gcm::aes::cipher::consts::U12;
    use aes_gcm::{Aes128Gcm, Aes256Gcm, AesGcm, KeyInit};

    use super::{LENGTH, TAG};
    use crate::key::{KeySize, SecretKey};
    use crate::nonce::NONCE;

    pub(crate) enum Cipher {
        Aes128(Aes128Gcm),
        Aes192(AesGcm<Aes192, U12>),
        Aes256(Aes256Gcm),
    }

    macro_rules! with_cipher {
        ($cipher:expr, $inner:ident => $body:expr) => {
            match $cipher {
                Cipher::Aes128($inner) => $body,
                Cipher::Aes192($inner) => $body,
                Cipher::Aes256($inner) => $body,
            }
        };
    }

    impl Cipher {
        pub(crate) fn new(key: &SecretKey) -> Self {
            let bytes = key.expose_bytes();
            match key.size() {
                KeySize::Bits128 => Self::Aes128(Aes128Gcm::new_from_slice(bytes).expect(LENGTH)),
                KeySize::Bits192 => Self::Aes192(AesGcm::new_from_slice(bytes).expect(LENGTH)),
                KeySize::Bits256 => Self::Aes256(Aes256Gcm::new_from_slice(bytes).expect(LENGTH)),
            }
        }

        pub(crate) fn encrypt(
            &self,
            nonce: &[u8; NONCE],
            aad: &[u8],
            content: &mut [u8],
        ) -> Option<[u8; TAG]> {
            let tag = with_cipher!(self, cipher => {
                cipher.encrypt_inout_detached(nonce.into(), aad, content.into())
            });
            tag.ok().map(Into::into)
        }

        pub(crate) fn decrypt(
            &self,
            nonce: &[u8; NONCE],
            aad: &[u8],
            content: &mut [u8],
            tag: &[u8; TAG],
        ) -> bool {
            with_cipher!(self, cipher => {
                cipher.decrypt_inout_detached(nonce.into(), aad, content.into(), tag.into()).is_ok()
            })
        }
    }
}

#[cfg(feature = "aws-lc-rs")]
mod aws_lc {
    use std::borrow::Cow;

    use aws_lc_rs::aead::{AES_128_GCM, AES_192_GCM, AES_256_GCM};
    use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce, UnboundKey};

    use super::{LENGTH, TAG};
    use crate::key::{KeySize, SecretKey};
    use crate::nonce::NONCE;

    const PACKET_BYTES: usize = 1500;

    pub(crate) struct Cipher(LessSafeKey);

    impl Cipher {
        pub(crate) fn new(key: &SecretKey) -> Self {
            let algorithm = match key.size() {
                KeySize::Bits128 => &AES_128_GCM,
                KeySize::Bits192 => &AES_192_GCM,
                KeySize::Bits256 => &AES_256_GCM,
            };
            Self(LessSafeKey::new(UnboundKey::new(algorithm, key.expose_bytes()).expect(LENGTH)))
        }

        pub(crate) fn encrypt(
            &self,
            nonce: &[u8; NONCE],
            aad: &[u8],
            content: &mut [u8],
        ) -> Option<[u8; TAG]> {
            let tag = self.0.seal_in_place_separate_tag(nonce.into(), Aad::from(aad), content);
            tag.ok()?.as_ref().try_into().ok()
        }

        pub(crate) fn decrypt(
            &self,
            nonce: &[u8; NONCE],
            aad: &[u8],
            content: &mut [u8],
            tag: &[u8; TAG],
        ) -> bool {
            // A failure overwrites the output, so keep the ciphertext. Packets don't allocate.
            let mut on_stack = [0; PACKET_BYTES];
            let ciphertext = match on_stack.get_mut(..content.len()) {
                Some(copy) => {
                    copy.copy_from_slice(content);
                    Cow::Borrowed(&*copy)
                }
                None => Cow::Owned(content.to_vec()),
            };
            let nonce = Nonce::from(nonce);
            let opened =
                self.0.open_separate_gather(nonce, Aad::from(aad), &ciphertext, tag, content);
            if opened.is_err() {
                content.copy_from_slice(&ciphertext);
            }
            opened.is_ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::key::SecretKey;

    /// Test cases 2, 8 and 14 of the GCM specification, whose key, nonce and plaintext are zeros:
    /// the key's length, the ciphertext and the tag.
    const VECTORS: [(usize, u128, u128); 3] = [
        (16, 0x0388dace60b6a392f328c2b971b2fe78, 0xab6e47d42cec13bdf53a67b21257bddf),
        (24, 0x98e7247c07f0fe411c267e4384b0f600, 0x2ff58d80033927ab8ef4d4587514f0fb),
        (32, 0xcea7403d4d606b6e074ec5d3baf39d18, 0xd0d1c8a799996bf0265b98b5d48ab919),
    ];

    macro_rules! test_cipher {
        ($library:ident) => {
            #[test]
            fn $library() {
                for (key_bytes, ciphertext, tag) in VECTORS {
                    let key = SecretKey::from_bytes(&vec![0; key_bytes]).unwrap();
                    let cipher = super::$library::Cipher::new(&key);
                    let tag = tag.to_be_bytes();
                    let mut content = [0; 16];
                    assert_eq!(cipher.encrypt(&[0; 12], b"", &mut content), Some(tag));

                    assert!(!cipher.decrypt(&[0; 12], b"label", &mut content, &tag));
                    assert_eq!(content, ciphertext.to_be_bytes());
                    assert!(cipher.decrypt(&[0; 12], b"", &mut content, &tag));
                    assert_eq!(content, [0; 16]);

                    let mut frame = [7; 5000];
                    assert!(!cipher.decrypt(&[0; 12], b"", &mut frame, &tag));
                    assert_eq!(frame, [7; 5000]);
                }
            }
        };
    }

    test_cipher!(rust_crypto);
    #[cfg(feature = "aws-lc-rs")]
    test_cipher!(aws_lc);
}
