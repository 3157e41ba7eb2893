//! Compressed and encrypted artifacts.

use std::io;

use age::secrecy::ExposeSecret;

use crate::artifact::{read as read_artifact, write as write_artifact};

/// A key in the format of `age-keygen`.
#[allow(deprecated, reason = "age-keygen still generates this kind of key")]
fn key() -> String {
    let key = age::x25519::Identity::generate().to_string();
    format!("# created: 2026-12-20T02:00:00Z\n{}\n", key.expose_secret())
}

#[test]
fn an_artifact_round_trips() {
    let data = b"a snapshot ".repeat(100_000);
    let key = key();
    let key = Some(key.as_str());
    for name in ["a.db", "a.db.zst", "a.db.age", "a.db.zst.age"] {
        let written = write_artifact(data.as_slice(), name, key, Vec::new()).unwrap();
        assert_eq!(
            written.len() < data.len() / 2,
            name.contains(".zst"),
            "{name}"
        );
        let mut decoded = Vec::new();
        read_artifact(written.as_slice(), name, key, &mut decoded).unwrap();
        assert!(decoded == data, "{name}");
        // A truncated artifact is an error.
        if name != "a.db" {
            let half = &written[..written.len() / 2];
            assert!(
                read_artifact(half, name, key, &mut io::sink()).is_err(),
                "{name}"
            );
        }
    }
}

#[test]
fn missing_invalid_or_wrong_key_is_rejected() {
    assert!(write_artifact(&b"x"[..], "a.db.age", None, Vec::new()).is_err());
    let written = write_artifact(&b"x"[..], "a.db.age", Some(&key()), Vec::new()).unwrap();
    let other = key();
    assert!(
        read_artifact(
            written.as_slice(),
            "a.db.age",
            Some(&other),
            &mut io::sink()
        )
        .is_err()
    );
    assert!(read_artifact(written.as_slice(), "a.db.age", None, &mut io::sink()).is_err());
    assert!(write_artifact(&b"x"[..], "a.db.age", Some("no key"), Vec::new()).is_err());
}
