//! Generates and hashes token secrets.
//!
//! A secret has 256 random bits and cannot be guessed, so its hash needs no salt or stretching.

use sha2::{Digest, Sha256};
use tidewire_coordinator_core::state::token::TokenHash;

/// The prefix that makes a token recognizable to people and to secret scanners.
const PREFIX: &str = "tw_";

/// Returns a new token secret from a cryptographically secure generator.
#[must_use]
pub fn generate_token() -> String {
    let [high, low]: [u128; 2] = rand::random();
    format!("{PREFIX}{high:032x}{low:032x}")
}

/// Returns the hash under which a token is stored.
#[must_use]
pub fn hash_token(secret: &str) -> TokenHash {
    <[u8; 32]>::from(Sha256::digest(secret)).into()
}

/// Returns the hash of the token in an `authorization` header, if it has the form of one.
pub(super) fn parse_bearer(header: &str) -> Option<TokenHash> {
    let (scheme, secret) = header.trim().split_once(' ')?;
    let secret = secret.trim_start();
    let digits = secret.strip_prefix(PREFIX)?;
    let is_token = digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_token && scheme.eq_ignore_ascii_case("bearer")).then(|| hash_token(secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_sha256sum() {
        let digest = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(hash_token("abc").to_string(), format!("sha256:{digest}"));
        assert_eq!(digest.to_uppercase().parse().ok(), Some(hash_token("abc")));
        assert!(generate_token().parse::<TokenHash>().is_err());
    }

    #[test]
    fn bearer_scheme_ignores_case_and_spacing() {
        let secret = generate_token();
        for header in [format!("Bearer {secret}"), format!(" bearer  {secret} ")] {
            assert_eq!(parse_bearer(&header), Some(hash_token(&secret)));
        }
        let hash = format!("Bearer {}", hash_token(&secret));
        for header in [format!("Basic {secret}"), format!("Bearer {secret}0"), hash, secret] {
            assert_eq!(parse_bearer(&header), None);
        }
    }
}
