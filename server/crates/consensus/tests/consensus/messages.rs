//! Wire and storage formats, including invalid input.

use bytes::{Bytes, BytesMut};
use metastore_consensus::testing::{
    Command, FrameDecoder, Liveness, LivenessAction, Payload, StoredMembership, decode_membership,
    encode_membership, log_id, membership, put_frame, validate_file_name,
};
use metastore_proto::peer;
use openraft::entry::RaftPayload;
use prost::Message;
use tokio_util::codec::Decoder;

#[test]
fn path_traversal_is_rejected() {
    for name in ["../a", "/etc/passwd", "a/b", "..", ".", "", "a/"] {
        assert!(validate_file_name(name).is_err(), "{name:?}");
    }
    assert!(validate_file_name("000012.sst").is_ok());
}

fn hello() -> peer::Hello {
    peer::Hello {
        protocol: 1,
        cluster_id: 7,
        sender: 1,
        target: 2,
        channel: peer::Channel::Append.into(),
        history: "history".into(),
    }
}

#[test]
fn a_fragmented_frame_is_reassembled() {
    let mut sent = BytesMut::new();
    put_frame(&mut sent, &hello());
    let mut arrived = BytesMut::new();
    let mut decoder = FrameDecoder::default();
    for (position, byte) in sent.iter().enumerate() {
        arrived.extend_from_slice(&[*byte]);
        let frame = decoder.decode(&mut arrived).unwrap();
        assert_eq!(frame.is_some(), position + 1 == sent.len());
        if let Some(frame) = frame {
            assert_eq!(peer::Hello::decode(frame).unwrap(), hello());
        }
    }
}

#[test]
fn a_damaged_frame_is_an_error() {
    let mut sent = BytesMut::new();
    put_frame(&mut sent, &hello());
    let last = sent.len() - 1;
    sent[last] ^= 1;
    assert!(FrameDecoder::default().decode(&mut sent).is_err());
}

#[test]
fn a_length_beyond_the_limit_is_an_error() {
    let mut sent = BytesMut::from(&[0xff_u8; 8][..]);
    assert!(FrameDecoder::default().decode(&mut sent).is_err());
}

#[test]
fn a_connection_is_closed_only_after_a_ping_timeout() {
    let mut liveness = Liveness::default();
    assert_eq!(liveness.tick(true, 1), LivenessAction::Keep);
    assert_eq!(liveness.tick(true, 1), LivenessAction::Ping);
    assert_eq!(liveness.tick(true, 2), LivenessAction::Keep);
    assert_eq!(liveness.tick(true, 2), LivenessAction::Ping);
    assert_eq!(liveness.tick(false, 2), LivenessAction::Keep);
    assert_eq!(liveness.tick(true, 2), LivenessAction::Ping);
    assert_eq!(liveness.tick(true, 2), LivenessAction::Close);
}

#[test]
fn a_membership_payload_round_trips_with_its_command() {
    let members = membership([1, 2].into(), &[3].into());
    let payload =
        Payload::normal(Command(Bytes::from_static(b"add"))).with_membership(members.clone());
    let decoded = Payload::decode(payload.encoded().clone()).unwrap();
    assert_eq!(decoded.command(), Some(Bytes::from_static(b"add")));
    assert_eq!(decoded.get_membership(), Some(members));
}

#[test]
fn a_blank_payload_has_no_command() {
    let decoded = Payload::decode(Payload::blank().encoded().clone()).unwrap();
    assert_eq!(decoded.command(), None);
    assert_eq!(
        Payload::decode(Payload::normal(Command(Bytes::new())).encoded().clone())
            .unwrap()
            .command(),
        Some(Bytes::new())
    );
}

#[test]
fn a_stored_membership_round_trips() {
    let stored = StoredMembership::new(Some(log_id(3, 9)), membership([1, 2].into(), &[7].into()));
    assert_eq!(
        decode_membership(encode_membership(&stored)).unwrap(),
        stored
    );
    assert_eq!(
        decode_membership(Bytes::new()).unwrap(),
        StoredMembership::default()
    );
}
