//! The client's messages of SCRAM (RFC 5802).
//!
//! Kafka omits the RFC's SASLprep, so a conforming library would alter some passwords that
//! librdkafka and the Java client accept.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};

/// The most PBKDF2 iterations that a broker can demand. Kafka allows 16,384.
const MAX_ITERATIONS: u32 = 1_000_000;

#[derive(Clone, Copy)]
pub(super) struct ScramHash {
    pub(super) mechanism: &'static str,
    hmac: &'static hmac::Algorithm,
    pbkdf2: &'static pbkdf2::Algorithm,
}

pub(super) static SHA_256: ScramHash = ScramHash {
    mechanism: "SCRAM-SHA-256",
    hmac: &hmac::HMAC_SHA256,
    pbkdf2: &pbkdf2::PBKDF2_HMAC_SHA256,
};
pub(super) static SHA_512: ScramHash = ScramHash {
    mechanism: "SCRAM-SHA-512",
    hmac: &hmac::HMAC_SHA512,
    pbkdf2: &pbkdf2::PBKDF2_HMAC_SHA512,
};

pub(super) struct Scram {
    hash: ScramHash,
    nonce: String,
    /// The RFC's `client-first-message-bare`: the first message without its header `n,,`.
    first_bare: String,
}

/// The final message, and the reply of a server that knows the password.
pub(super) struct Proof {
    pub(super) message: String,
    pub(super) expected_reply: String,
}

impl Scram {
    pub(super) fn new(hash: ScramHash, user: &str, nonce: String) -> Self {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        Self { hash, first_bare: format!("n={user},r={nonce}"), nonce }
    }

    pub(super) fn first_message(&self) -> String {
        format!("n,,{}", self.first_bare)
    }

    /// Computes the answer to the server's challenge. Returns `None` if the challenge is invalid.
    pub(super) fn prove(&self, challenge: &[u8], password: &str) -> Option<Proof> {
        let challenge = std::str::from_utf8(challenge).ok()?;
        let mut attributes = challenge.split(',');
        let mut next = |name| attributes.next()?.strip_prefix(name);
        let nonce = next("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = STANDARD.decode(next("s=")?).ok()?;
        let iterations = next("i=")?
            .parse::<NonZeroU32>()
            .ok()
            .filter(|iterations| iterations.get() <= MAX_ITERATIONS)?;

        let algorithm = self.hash.hmac.digest_algorithm();
        let mut salted = vec![0; algorithm.output_len()];
        pbkdf2::derive(*self.hash.pbkdf2, iterations, &salt, password.as_bytes(), &mut salted);
        let sign = |key: &[u8], text: &str| {
            hmac::sign(&hmac::Key::new(*self.hash.hmac, key), text.as_bytes())
        };
        // `biws` is the header `n,,` in Base64, which declines channel binding.
        let without_proof = format!("c=biws,r={nonce}");
        let transcript = format!("{},{challenge},{without_proof}", self.first_bare);
        let client_key = sign(&salted, "Client Key");
        let signature = sign(digest::digest(algorithm, client_key.as_ref()).as_ref(), &transcript);
        let proof: Vec<u8> =
            client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let server_signature = sign(sign(&salted, "Server Key").as_ref(), &transcript);
        Some(Proof {
            message: format!("{without_proof},p={}", STANDARD.encode(proof)),
            expected_reply: format!("v={}", STANDARD.encode(server_signature)),
        })
    }
}
