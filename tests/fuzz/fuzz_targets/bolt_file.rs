//! Fuzzes the readers of etcd's bbolt databases and WAL files. The first byte selects the reader.
//! Checksums are recomputed, because almost every input would otherwise be rejected before it is
//! parsed.
#![no_main]

use std::ops::ControlFlow;

use metastore_etcd_convert::format::BoltFile;
use metastore_etcd_convert::format::etcd_log::EtcdLog;

/// The layout of bbolt's meta pages: content offset, checksummed length, and the offset of the
/// second page.
const META_OFFSET: usize = 16;
const META_HASHED_BYTES: usize = 56;
const SECOND_META_OFFSET: usize = 4096;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((kind, content)) = input.split_first() else {
        return;
    };
    let dir = tempfile::tempdir_in("/dev/shm").expect("/dev/shm is writable");
    if *kind % 2 == 0 {
        let path = dir.path().join("0000000000000000-0000000000000000.wal");
        std::fs::write(path, build_wal(content)).expect("/dev/shm is writable");
        let _ = EtcdLog::read(dir.path(), 0, |_| true);
        return;
    }
    let path = dir.path().join("db");
    std::fs::write(&path, fix_checksums(content)).expect("/dev/shm is writable");
    let Ok(file) = BoltFile::open(&path) else {
        return;
    };
    let _ = file.check();
    for (_, bucket) in file.buckets() {
        let _ = file.scan(bucket, &mut |key, _| {
            assert!(!key.is_empty(), "empty key");
            Ok(ControlFlow::Continue(()))
        });
    }
});

fn fix_checksums(content: &[u8]) -> Vec<u8> {
    let mut bytes = content.to_vec();
    for page in [0, SECOND_META_OFFSET] {
        let meta = page + META_OFFSET;
        let Some(hashed_bytes) = bytes.get(meta..meta + META_HASHED_BYTES) else {
            break;
        };
        // FNV-1a.
        let hash = hashed_bytes
            .iter()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
            });
        let offset = meta + META_HASHED_BYTES;
        if let Some(checksum) = bytes.get_mut(offset..offset + 8) {
            checksum.copy_from_slice(&hash.to_le_bytes());
        }
    }
    bytes
}

/// Builds an etcd WAL with valid framing and checksums, from records of the form
/// `kind ‖ length ‖ content`.
fn build_wal(mut content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut checksum = 0;
    append_record(&mut bytes, 4, 0, None);
    while let [kind, length, rest @ ..] = content {
        let length = usize::from(*length).min(rest.len());
        let (data, remaining) = rest.split_at(length);
        content = remaining;
        checksum = crc32c::crc32c_append(checksum, data);
        append_record(&mut bytes, u64::from(*kind), checksum, Some(data));
    }
    bytes
}

/// Appends a record: the length and padding, then a message with type, checksum and content.
fn append_record(bytes: &mut Vec<u8>, kind: u64, checksum: u32, data: Option<&[u8]>) {
    let mut message = vec![1 << 3];
    put_varint(&mut message, kind);
    message.push(2 << 3);
    put_varint(&mut message, u64::from(checksum));
    if let Some(data) = data {
        message.push((3 << 3) | 2);
        put_varint(&mut message, data.len() as u64);
        message.extend(data);
    }
    let padding = (8 - message.len() % 8) % 8;
    let mut length_field = message.len() as u64;
    if padding != 0 {
        length_field |= (0x80 | padding as u64) << 56;
    }
    bytes.extend(length_field.to_le_bytes());
    bytes.extend(message);
    bytes.extend(vec![0; padding]);
}

fn put_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}
