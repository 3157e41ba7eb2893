//! JSON Web Tokens. One member signs a token, and any member with the key can verify it.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use metastore_auth::Identity;
use metastore_certificates::{PublicKey, signing_key};
use metastore_proto::parse_duration;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{TokenOptionsError, backend};

/// etcd's default for `ttl`.
const DEFAULT_TTL: Duration = Duration::from_secs(5 * 60);
/// As in etcd's `newTokenProviderJWT`, other options are ignored with a warning.
const KNOWN_OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];
const SIGN_METHODS: &str =
    "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384 or HS512";

/// Signs and verifies tokens.
pub struct JwtProvider {
    header: Header,
    validation: Validation,
    /// `None` if this member can only verify tokens.
    private: Option<EncodingKey>,
    public: DecodingKey,
    ttl: Duration,
}

#[derive(Serialize)]
struct IssuedClaims<'a> {
    exp: u64,
    revision: u64,
    username: &'a str,
}

/// The claims of a verified token. Numbers are floats, as in Go's JSON decoder.
#[derive(Deserialize)]
struct Claims {
    username: String,
    revision: f64,
}

fn read_key(
    options: &BTreeMap<&str, &str>,
    name: &str,
) -> Result<Option<Vec<u8>>, TokenOptionsError> {
    let Some(path) = options.get(name).filter(|path| !path.is_empty()) else {
        return Ok(None);
    };
    std::fs::read(path)
        .inspect(|contents| metastore_certificates::pem::warn_about_damage(path.as_ref(), contents))
        .map(Some)
        .map_err(|error| TokenOptionsError::invalid(format!("{name} {path}: {error}")))
}

fn missing_key(detail: &str) -> TokenOptionsError {
    TokenOptionsError::new("auth: missing key data", detail)
}

fn read_keys(
    algorithm: Algorithm,
    options: &BTreeMap<&str, &str>,
) -> Result<(Option<EncodingKey>, DecodingKey), TokenOptionsError> {
    let private_file = read_key(options, "priv-key")?;
    let public_file = read_key(options, "pub-key")?;
    let Some((scheme, key_type)) = backend::scheme(algorithm) else {
        let secret = private_file.unwrap_or_default();
        return match (
            EncodingKey::from_secret(&secret),
            DecodingKey::from_secret(&secret),
        ) {
            (Ok(private), Ok(public)) => Ok((Some(private), public)),
            _ => Err(missing_key("set priv-key to the HMAC secret file")),
        };
    };

    let invalid_key =
        |name: &str, error: &str| TokenOptionsError::invalid(format!("{name}: {error}"));
    let private = private_file.as_deref().map(signing_key).transpose();
    let private = private.map_err(|error| invalid_key("priv-key", &error.to_string()))?;
    let derived = private
        .as_ref()
        .and_then(|key| PublicKey::from_der(key.public_key()?.as_ref()).ok());
    let configured = public_file
        .map(|file| PublicKey::from_pem(&file))
        .transpose();
    let configured = configured.map_err(|error| invalid_key("pub-key", &error.to_string()))?;

    for (name, key) in [("priv-key", &derived), ("pub-key", &configured)] {
        if key
            .as_ref()
            .is_some_and(|key| key.algorithm != key_type.as_ref())
        {
            return Err(invalid_key(
                name,
                "the sign-method needs a different key type",
            ));
        }
    }
    let public = match (derived, configured) {
        (Some(derived), Some(configured)) if derived != configured => {
            return Err(TokenOptionsError::new(
                "auth: public and private keys don't match",
                "",
            ));
        }
        (Some(key), _) | (None, Some(key)) => key,
        (None, None) => {
            return Err(missing_key(
                "set priv-key, or set pub-key to only verify tokens",
            ));
        }
    };
    if private.is_some_and(|key| key.choose_scheme(&[scheme]).is_none()) {
        return Err(invalid_key(
            "priv-key",
            "the key is too short for the sign-method",
        ));
    }
    Ok(backend::wrap_keys(
        algorithm,
        private_file.as_deref(),
        &public,
    ))
}

/// etcd's rules: `exp` and `nbf` are optional and exact, and other standard claims are ignored.
fn validation(algorithm: Algorithm) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.required_spec_claims.clear();
    validation.validate_aud = false;
    validation.validate_nbf = true;
    validation.leeway = 0;
    // As in golang-jwt, `exp` is exclusive.
    validation.reject_tokens_expiring_in_less_than = 1;
    validation
}

impl JwtProvider {
    /// Creates the provider for `--auth-token jwt,…` and reads its key files.
    ///
    /// # Errors
    /// [`TokenOptionsError`] if an option is invalid, or a key is missing, unreadable or
    /// unsuitable. Fatal.
    pub fn from_options(options: &BTreeMap<&str, &str>) -> Result<Self, TokenOptionsError> {
        let ttl = match options.get("ttl").filter(|ttl| !ttl.is_empty()) {
            // With a negative TTL, tokens expire immediately.
            Some(ttl) => parse_duration(ttl)
                .map(|nanoseconds| Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0)))
                .map_err(|_| {
                    TokenOptionsError::invalid(format!("ttl {ttl:?} is not a duration"))
                })?,
            None => DEFAULT_TTL,
        };
        let unknown: Vec<&str> = options
            .keys()
            .copied()
            .filter(|name| !KNOWN_OPTIONS.contains(name))
            .collect();
        if !unknown.is_empty() {
            tracing::warn!(keys = ?unknown, "unknown JWT options");
        }

        let name = options.get("sign-method").copied().unwrap_or_default();
        let algorithm = name.parse().map_err(|_| {
            TokenOptionsError::invalid(match name {
                "ES512" => format!("ES512 is not supported: create a key for {SIGN_METHODS}"),
                _ => format!("sign-method must be {SIGN_METHODS}, not {name:?}"),
            })
        })?;
        let (private, public) = read_keys(algorithm, options)?;

        backend::install();
        let header = Header::new(algorithm);
        let validation = validation(algorithm);
        Ok(Self {
            header,
            validation,
            private,
            public,
            ttl,
        })
    }

    /// Issues a token for a user at an auth revision. Returns `None` without a private key.
    pub fn sign(&self, username: &str, revision: u64) -> Option<String> {
        let since_epoch = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let exp = since_epoch.saturating_add(self.ttl).as_secs();
        self.sign_claims(&IssuedClaims {
            exp,
            revision,
            username,
        })
    }

    fn sign_claims(&self, claims: &impl Serialize) -> Option<String> {
        jsonwebtoken::encode(&self.header, claims, self.private.as_ref()?)
            .inspect_err(|error| tracing::error!(%error, "failed to sign a JWT token"))
            .ok()
    }

    /// Verifies a token and returns its identity, or `None` if it is invalid or expired.
    pub fn verify(&self, token: &str) -> Option<Identity> {
        let token = jsonwebtoken::decode::<Claims>(token, &self.public, &self.validation);
        // The error can quote the token, which anyone can send.
        let token = token.inspect_err(|error| {
            tracing::warn!(
                error = format!("{:.100}", error.to_string()),
                "failed to parse a JWT token"
            );
        });
        let Claims { username, revision } = token.ok()?.claims;
        // etcd truncates the fraction, too.
        Some(Identity {
            username: username.into(),
            revision: revision as u64,
        })
    }
}

/// A hash prefix that identifies a token in logs without revealing it.
pub fn fingerprint(token: &[u8]) -> String {
    Sha256::digest(token)
        .iter()
        .take(6)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rsa::Generate as _;
    use rsa::pkcs1::{EncodeRsaPrivateKey as _, EncodeRsaPublicKey as _};
    use rsa::pkcs8::{EncodePrivateKey as _, EncodePublicKey as _, LineEnding};
    use rsa::sha2::digest::common::getrandom::SysRng;
    use serde_json::json;

    use super::*;

    /// Writes a key pair of each kind as `NAME-KIND.key` and `NAME-KIND.pub`.
    fn make_keys(dir: &Path, name: &str) {
        let write_keys = |kind: &str, private: &str, public: &str| {
            std::fs::write(dir.join(format!("{name}-{kind}.key")), private).unwrap();
            std::fs::write(dir.join(format!("{name}-{kind}.pub")), public).unwrap();
        };
        let line_ending = LineEnding::LF;

        let rsa = rsa::PrivateKey::new(&mut SysRng, 2048).unwrap();
        let public = rsa.to_public_key();
        write_keys(
            "rsa",
            &rsa.to_pkcs8_pem(line_ending).unwrap(),
            &public.to_public_key_pem(line_ending).unwrap(),
        );
        write_keys(
            "rsa-pkcs1",
            &rsa.to_pkcs1_pem(line_ending).unwrap(),
            &public.to_pkcs1_pem(line_ending).unwrap(),
        );

        let short = rsa::PrivateKey::new(&mut SysRng, 1024).unwrap();
        write_keys(
            "rsa-1024",
            &short.to_pkcs1_pem(line_ending).unwrap(),
            &short
                .to_public_key()
                .to_public_key_pem(line_ending)
                .unwrap(),
        );

        let p256 = p256::SecretKey::generate();
        let public = p256.public_key().to_public_key_pem(line_ending).unwrap();
        write_keys("p256", &p256.to_sec1_pem(line_ending).unwrap(), &public);
        for (kind, algorithm) in [
            ("p384", &rcgen::PKCS_ECDSA_P384_SHA384),
            ("ed", &rcgen::PKCS_ED25519),
        ] {
            let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
            write_keys(kind, &key.serialize_pem(), &key.public_key_pem());
        }

        write_keys("secret", name, "");
    }

    fn provider(options: &[(&str, &str)]) -> Result<JwtProvider, String> {
        let options = options.iter().copied().collect();
        JwtProvider::from_options(&options).map_err(|error| error.to_string())
    }

    const METHODS: [(&str, &str); 15] = [
        ("RS256", "rsa"),
        ("RS384", "rsa"),
        ("RS512", "rsa-pkcs1"),
        ("PS256", "rsa"),
        ("PS384", "rsa-pkcs1"),
        ("PS512", "rsa"),
        ("ES256", "p256"),
        ("ES384", "p384"),
        ("EdDSA", "ed"),
        ("HS256", "secret"),
        ("HS384", "secret"),
        ("HS512", "secret"),
        ("RS256", "rsa-pkcs1"),
        // etcd accepts short keys, too.
        ("RS512", "rsa-1024"),
        ("PS384", "rsa-1024"),
    ];

    #[test]
    fn only_the_matching_key_verifies_a_token() {
        let dir = tempfile::tempdir().unwrap();
        make_keys(dir.path(), "own");
        make_keys(dir.path(), "other");
        let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        for (method, kind) in METHODS {
            let private = file(&format!("own-{kind}.key"));
            let public = file(&format!("own-{kind}.pub"));
            let issuer = provider(&[("sign-method", method), ("priv-key", &private)]).unwrap();
            let token = issuer.sign("alice", 7).unwrap();
            let alice = Identity {
                username: "alice".into(),
                revision: 7,
            };
            assert_eq!(issuer.verify(&token), Some(alice.clone()), "{method}");
            let truncated = &token[..token.len() - 8];
            assert_eq!(issuer.verify(truncated), None, "{method}");

            let foreign = file(&format!("other-{kind}.key"));
            let other = provider(&[("sign-method", method), ("priv-key", &foreign)]).unwrap();
            assert_eq!(other.verify(&token), None, "{method}");
            if kind == "secret" {
                continue;
            }
            let verifier = provider(&[("sign-method", method), ("pub-key", &public)]).unwrap();
            assert_eq!(verifier.verify(&token), Some(alice.clone()), "{method}");
            assert_eq!(verifier.sign("alice", 7), None, "{method}");
            let both = [
                ("sign-method", method),
                ("priv-key", &private),
                ("pub-key", &public),
            ];
            assert!(provider(&both).is_ok(), "{method}");
            let mismatched = [
                ("sign-method", method),
                ("priv-key", &foreign),
                ("pub-key", &public),
            ];
            assert_eq!(
                provider(&mismatched).err().as_deref(),
                Some("--auth-token: auth: public and private keys don't match"),
                "{method}"
            );
        }
        // The key type does not match the signing method.
        let key = file("own-rsa.key");
        assert!(provider(&[("sign-method", "ES256"), ("priv-key", &key)]).is_err());
        for method in ["RS256", "ES256", "EdDSA", "HS256"] {
            let error = provider(&[("sign-method", method)]).err().unwrap();
            assert!(
                error.starts_with("--auth-token: auth: missing key data"),
                "{error}"
            );
        }
    }

    #[test]
    fn the_public_key_may_be_a_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        for (method, kind) in [
            ("ES256", &rcgen::PKCS_ECDSA_P256_SHA256),
            ("ES384", &rcgen::PKCS_ECDSA_P384_SHA384),
        ] {
            let key = rcgen::KeyPair::generate_for(kind).unwrap();
            let certificate = rcgen::CertificateParams::new(vec!["tokens".to_owned()])
                .unwrap()
                .self_signed(&key)
                .unwrap();
            std::fs::write(file("key"), key.serialize_pem()).unwrap();
            std::fs::write(file("certificate"), certificate.pem()).unwrap();
            let private = file("key");
            let public = file("certificate");
            let issuer = provider(&[("sign-method", method), ("priv-key", &private)]).unwrap();
            let verifier = provider(&[("sign-method", method), ("pub-key", &public)]).unwrap();
            let token = issuer.sign("alice", 7).unwrap();
            assert!(verifier.verify(&token).is_some(), "{method}");
        }
        let broken = "-----BEGIN CERTIFICATE-----\nYWJj\n-----END CERTIFICATE-----\n";
        std::fs::write(file("broken"), broken).unwrap();
        let broken = file("broken");
        let error = provider(&[("sign-method", "RS256"), ("pub-key", &broken)]).err();
        assert!(error.unwrap().contains("pub-key: x509: "));
    }

    #[test]
    fn a_token_is_valid_only_between_nbf_and_exp() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("key");
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        std::fs::write(&key, pair.serialize_pem()).unwrap();
        let key = key.to_str().unwrap();
        let provider = provider(&[("sign-method", "ES256"), ("priv-key", key)]).unwrap();
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs();

        for (times, is_valid) in [
            (json!({}), true),
            (json!({"exp": now + 60, "nbf": now - 60}), true),
            (json!({"nbf": now, "aud": "other", "sub": 1}), true),
            (json!({"exp": now}), false),
            (json!({"exp": -1}), false),
            (json!({"nbf": now + 60}), false),
            (json!({"exp": "soon"}), false),
        ] {
            let mut claims = json!({"username": "a", "revision": 1});
            let fields = claims.as_object_mut().unwrap();
            fields.extend(times.as_object().unwrap().clone());
            let token = provider.sign_claims(&claims).unwrap();
            assert_eq!(provider.verify(&token).is_some(), is_valid, "{claims}");

            // A tampered token is rejected.
            let mut tampered = token.into_bytes();
            let index = tampered.len() / 3;
            tampered[index] = if tampered[index] == b'a' { b'b' } else { b'a' };
            assert!(
                provider
                    .verify(std::str::from_utf8(&tampered).unwrap())
                    .is_none()
            );
        }

        // The header is {"alg":"none"}, and the claims are {"username":"a","revision":1}.
        let unsigned = "eyJhbGciOiJub25lIn0.eyJ1c2VybmFtZSI6ImEiLCJyZXZpc2lvbiI6MX0.";
        assert_eq!(provider.verify(unsigned), None);
    }

    #[test]
    fn es512_is_rejected_with_the_alternatives() {
        let error = provider(&[("sign-method", "ES512")]).err().unwrap();
        assert!(
            error.contains("ES512 is not supported") && error.contains("ES384"),
            "{error}"
        );
    }

    #[test]
    fn wrong_methods_expired_tokens_and_bad_claims_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret");
        std::fs::write(&secret, b"binary \xff secret").unwrap();
        let secret = secret.to_str().unwrap();
        let provider_with = |method, ttl| {
            provider(&[("sign-method", method), ("priv-key", secret), ("ttl", ttl)]).unwrap()
        };
        let provider = provider_with("HS256", "1h");

        assert!(
            provider
                .verify(&provider_with("HS384", "1h").sign("a", 1).unwrap())
                .is_none()
        );
        assert!(
            provider
                .verify(&provider_with("HS256", "-2s").sign("a", 1).unwrap())
                .is_none()
        );

        let sign = |claims| provider.sign_claims(&claims).unwrap();
        let good = serde_json::json!({"username": "a", "revision": 3});
        assert_eq!(
            provider
                .verify(&sign(good))
                .map(|identity| identity.revision),
            Some(3)
        );
        for bad in [
            serde_json::json!({"username": "a"}),
            serde_json::json!({"revision": 3}),
            serde_json::json!({"username": 1, "revision": 3}),
            serde_json::json!({"username": "a", "revision": "3"}),
            serde_json::json!({"username": "a", "revision": 3, "exp": 1}),
        ] {
            assert_eq!(provider.verify(&sign(bad.clone())), None, "{bad}");
        }

        for bad in ["", ".", "a.b", "a.b.c", "abcdefghijklmnop.1"] {
            assert_eq!(provider.verify(bad), None, "{bad}");
        }
    }
}
