use super::*;
use crate::names::{MARKER, folder};

/// Format 1. Every release must read these, so they never change.
const GOLDEN_MARKER: &[u8] = b"\x08\x01\x12\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x05";
const GOLDEN_FOLDER: &str =
    "logs/=4frders/00000000-0000-0000-0000-000000000001-00000000000000000002";
const GOLDEN_OBJECTS: [(&str, &[u8]); 2] = [
("00000000000000000010-00000000000000000012-00000000000000000003-6c0c8f14637a69b580eee7462ae09808c522524a696b20faf761c78e8a7845f7", b"\x08\x01\x12\x06Orders\x1a\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01 \x02(\x03\x30\n:\x07\x80\xd0\x95\xff\xbc1\x05B\x02P\0H\x01R\r/ab\x02\x00\x35`ababab"),
("00000000000000000012-00000000000000000014-00000000000000000003-99b91108aee9f00130fed8a8c5d6f43d85233681d38cc9e3dc46e475b3e44340", b"\x08\x01\x12\x06Orders\x1a\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01 \x02(\x030\x0c:\x0b\t\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01B\x02\x01\x02R\x03xyz"),
];

fn log() -> LogIdentity {
    LogIdentity { name: "Orders".to_owned(), cluster: Uuid::from_u128(1), id: 2 }
}

/// The first ones are compressed, and the others are too short for that.
fn golden_records() -> [Vec<Record>; 2] {
    let record =
        |position, time_ms, payload: String| Record::new(position, 3, time_ms, payload.into());
    [
        vec![
            record(10, 1_700_000_000_000, "ab".repeat(40)),
            record(11, 1_700_000_000_005, String::new()),
        ],
        vec![record(12, 9, "x".to_owned()), record(13, 8, "yz".to_owned())],
    ]
}

fn encode(records: &[Record]) -> (ObjectName, Bytes) {
    let mut builder = ObjectBuilder::default();
    records.iter().for_each(|record| builder.push(record));
    builder.finish(&log(), None)
}

#[test]
fn format_1_keeps_its_bytes() {
    assert_eq!((MARKER, &encode_marker(Uuid::from_u128(5))[..]), ("archive", GOLDEN_MARKER));
    assert_eq!(decode_marker(GOLDEN_MARKER.into()), Ok(Uuid::from_u128(5)));
    assert_eq!(folder(&log()), GOLDEN_FOLDER);
    for (records, (name, bytes)) in golden_records().into_iter().zip(GOLDEN_OBJECTS) {
        let name = ObjectName::parse(name).unwrap();
        assert_eq!(
            Vec::from_iter(ObjectRecords::decode(&log(), &name, bytes.into()).unwrap()),
            records
        );
    }
    // Another version of the compressor may choose other bytes for the first one.
    let (name, bytes) = encode(&golden_records()[1]);
    assert_eq!((name.to_string().as_str(), &bytes[..]), GOLDEN_OBJECTS[1]);
}

#[test]
fn an_object_with_the_right_hash_is_still_checked() {
    let (name, bytes) = encode(&golden_records()[0]);
    type Change = fn(&mut Object);
    let changes: [(Change, &str); 8] = [
        (|it| it.readable_from = 2, "upgrade this program"),
        (|it| it.log_id += 1, "does not match"),
        (|it| it.first += 1, "does not match"),
        (|it| it.time_steps_ms.clear(), "does not match"),
        (|it| it.lengths[1] = u32::MAX, "size limit"),
        (|it| it.lengths[0] += 1, "lengths"),
        (|it| it.lengths[0] -= 1, "is corrupt"),
        (|it| it.codec = 9, "is corrupt"),
    ];
    for (change, expected) in changes {
        let mut object = Object::decode(bytes.clone()).unwrap();
        change(&mut object);
        let bytes = object.encode_to_vec();
        let name = ObjectName { hash: hash(&bytes), ..name.clone() };
        let why = ObjectRecords::decode(&log(), &name, bytes.into()).err().unwrap().to_string();
        assert!(why.contains(expected), "{why}");
    }
}

#[test]
fn an_object_ends_with_its_epoch_at_a_gap_or_when_it_is_full() {
    let record = |position, epoch, size| Record::new(position, epoch, 0, vec![0; size].into());
    let mut builder = ObjectBuilder::default();
    builder.push(&record(5, 1, 1));
    assert!(!builder.accepts(&record(6, 2, 1)) && !builder.accepts(&record(7, 1, 1)));
    builder.push(&record(6, 1, inkfast::PAYLOAD_BYTES_MAX));
    assert!(!builder.accepts(&record(7, 1, 0)));
    let (name, bytes) = builder.finish(&log(), None);
    assert_eq!(ObjectRecords::decode(&log(), &name, bytes).unwrap().count(), 2);
}
