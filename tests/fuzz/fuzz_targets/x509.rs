//! The X.509 verifier. An input is a sequence of DER certificates: the trusted CA, the leaf, then
//! intermediates.
//!
//! A one-byte signature is an index into `KEYS`. The fuzz target signs the certificate with that
//! key, so that mutated certificates get past the signature check. The corpus files `issued-*` have
//! real signatures of all supported kinds.
//!
//! The verifier may accept a leaf only if a simple model finds a path to the CA. Errors are logged,
//! so an anonymous peer must not be able to make them long.
#![no_main]

use std::sync::LazyLock;
use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use metastore_certificates::{TrustStore, Usage};
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// 2030-01-01.
const NOW: i64 = 1_893_456_000;
const ERROR_BYTES_MAX: usize = 5000;
const BIT_STRING: u8 = 3;

static KEYS: LazyLock<[Ed25519KeyPair; 4]> = LazyLock::new(|| {
    [0, 1, 2, 3].map(|seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("a seed"))
});

/// The concatenated `issued-*` seeds. Their private keys were discarded, so a certificate with a
/// valid signature from one of those keys must occur in these bytes.
static ISSUED_SEEDS: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let seeds = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/x509"));
    let seeds = seeds.expect("the seeds").map(|seed| seed.expect("a seed"));
    seeds
        .filter(|seed| seed.file_name().to_string_lossy().starts_with("issued-"))
        .flat_map(|seed| std::fs::read(seed.path()).expect("a seed"))
        .collect()
});

struct InputCertificate {
    der: CertificateDer<'static>,
    signer: Option<&'static Ed25519KeyPair>,
}

fuzz_target!(|input: &[u8]| {
    let (elements, rest) = split(input);
    let mut chain: Vec<_> = elements
        .iter()
        .map(|(tag, contents)| sign(*tag, contents))
        .collect();
    if !rest.is_empty() {
        chain.push(InputCertificate {
            der: rest.to_vec().into(),
            signer: None,
        });
    }
    let [ca, leaf, intermediates @ ..] = &chain[..] else {
        return;
    };
    let pem = BASE64_STANDARD.encode(&ca.der);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{pem}\n-----END CERTIFICATE-----\n");
    let Ok(trust_store) = TrustStore::from_pem(pem.as_bytes()) else {
        return;
    };
    let intermediates: Vec<_> = intermediates
        .iter()
        .map(|input| input.der.clone())
        .collect();
    let usage = if input.len() % 2 == 0 {
        Usage::Client
    } else {
        Usage::Server
    };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW.unsigned_abs()));
    match trust_store.verify(&leaf.der, &intermediates, usage, now) {
        Ok(verified_leaf) => {
            assert!(has_path(&chain), "accepted without a valid path to the CA");
            for host in ["a.example", "a.example.", "10.0.0.1", "[::1]"] {
                let _ = verified_leaf.check_host(host);
            }
        }
        Err(error) => {
            let error = error.to_string();
            let is_constraint_error = || error.contains("sign for this name") && has_path(&chain);
            assert!(
                error.len() <= ERROR_BYTES_MAX || is_constraint_error(),
                "the error message is too long: {error:.200}"
            );
        }
    }
});

fn sign(tag: u8, contents: &[u8]) -> InputCertificate {
    let (mut fields, _) = split(contents);
    let [(tbs_tag, tbs_certificate), _, (BIT_STRING, &[0, key_index])] = fields[..] else {
        return InputCertificate {
            der: join(&[(tag, contents)]).into(),
            signer: None,
        };
    };
    let signer = &KEYS[usize::from(key_index) % KEYS.len()];
    let signature = [
        &[0],
        signer.sign(&join(&[(tbs_tag, tbs_certificate)])).as_ref(),
    ]
    .concat();
    fields[2].1 = &signature;
    InputCertificate {
        der: join(&[(tag, &join(&fields))]).into(),
        signer: Some(signer),
    }
}

/// The model: a breadth-first search from the leaf that checks signers, dates, CA flags and path
/// lengths.
fn has_path(chain: &[InputCertificate]) -> bool {
    let parsed = chain
        .iter()
        .map(|input| X509Certificate::from_der(&input.der).map(|(_, cert)| cert));
    let Ok(parsed) = parsed.collect::<Result<Vec<_>, _>>() else {
        // Like Go, the verifier ignores some trailing data that the model's parser rejects.
        return true;
    };

    let is_valid_now = |index: usize| {
        let validity = parsed[index].validity();
        (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&NOW)
    };
    let may_issue = |index: usize, depth: u32| match parsed[index].basic_constraints() {
        _ if parsed[index].version().0 != 2 => index == 0,
        Ok(Some(constraints)) => {
            constraints.value.ca
                && constraints
                    .value
                    .path_len_constraint
                    .is_none_or(|max| depth <= max)
        }
        Ok(None) => false,
        Err(_) => true,
    };

    let has_signed = |issuer: usize, child: usize| {
        let key = &*parsed[issuer].public_key().subject_public_key.data;
        let is_in_seeds = |bytes: &[u8]| {
            !bytes.is_empty()
                && ISSUED_SEEDS
                    .windows(bytes.len())
                    .any(|window| window == bytes)
        };
        match chain[child].signer {
            Some(signer) => signer.public_key().as_ref() == key,
            None if KEYS
                .iter()
                .any(|key_pair| key_pair.public_key().as_ref() == key) =>
            {
                false
            }
            // A mutated key may be so weak that any signature verifies.
            None => is_in_seeds(parsed[child].tbs_certificate.as_ref()) || !is_in_seeds(key),
        }
    };

    let mut reached = vec![(1, 0)];
    let mut next = 0;
    while let Some(&(child, depth)) = reached.get(next) {
        next += 1;
        if !is_valid_now(child) {
            continue;
        }
        if chain[child].der == chain[0].der {
            return true;
        }
        for issuer in 0..chain.len() {
            if reached.iter().all(|(known, _)| *known != issuer)
                && parsed[issuer].subject().as_raw() == parsed[child].issuer().as_raw()
                && may_issue(issuer, depth)
                && has_signed(issuer, child)
            {
                reached.push((issuer, depth + 1));
            }
        }
    }
    false
}

// Almost any insertion breaks the DER lengths, so most mutations change one element and re-encode
// the rest.
fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    let mut state = u64::from(seed);
    let mut random = |bound: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) as usize % bound
    };
    let mutated = mutate(&data[..size], &mut random);
    let size = mutated.len().min(max_size);
    data[..size].copy_from_slice(&mutated[..size]);
    size
});

fn mutate(der: &[u8], random: &mut impl FnMut(usize) -> usize) -> Vec<u8> {
    let (mut elements, rest) = split(der);
    if elements.is_empty() || !rest.is_empty() || random(32) == 0 {
        let mut bytes = [der, &[0; 32]].concat();
        let size = fuzzer_mutate(&mut bytes, der.len(), der.len() + 32);
        bytes.truncate(size);
        return bytes;
    }
    // Pick the larger of two random elements. This favors the extensions, which are a certificate's
    // largest field.
    let first = random(elements.len());
    let second = random(elements.len());
    let index = if elements[first].1.len() > elements[second].1.len() {
        first
    } else {
        second
    };
    let (tag, contents) = elements[index];
    let new_contents;
    match random(64) {
        0..3 => drop(elements.remove(index)),
        3..6 => elements.insert(random(elements.len() + 1), (tag, contents)),
        6..9 => elements[index].0 ^= 1 << random(8),
        9 => {
            new_contents = contents.repeat(random(8192 / (contents.len() + 1) + 1));
            elements[index].1 = &new_contents;
        }
        _ => {
            new_contents = mutate(contents, random);
            elements[index].1 = &new_contents;
        }
    }
    join(&elements)
}

/// Returns the tags and contents of the leading DER elements, and the remaining bytes.
fn split(mut der: &[u8]) -> (Vec<(u8, &[u8])>, &[u8]) {
    let mut elements = Vec::new();
    loop {
        let (tag, length, rest) = match *der {
            [tag, length @ ..=0x7f, ref rest @ ..] => (tag, u16::from(length), rest),
            [tag, 0x81, length, ref rest @ ..] => (tag, u16::from(length), rest),
            [tag, 0x82, high, low, ref rest @ ..] => (tag, u16::from_be_bytes([high, low]), rest),
            _ => return (elements, der),
        };
        let Some((contents, rest)) = rest.split_at_checked(length.into()) else {
            return (elements, der);
        };
        elements.push((tag, contents));
        der = rest;
    }
}

fn join(elements: &[(u8, &[u8])]) -> Vec<u8> {
    let mut der = Vec::new();
    for &(tag, contents) in elements {
        match (contents.len() as u16).to_be_bytes() {
            [0, length @ ..0x80] => der.extend([tag, length]),
            [0, length] => der.extend([tag, 0x81, length]),
            [high, low] => der.extend([tag, 0x82, high, low]),
        }
        der.extend(contents);
    }
    der
}
