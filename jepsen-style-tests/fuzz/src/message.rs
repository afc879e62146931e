//! Builds encoded messages of the client API from their descriptors, so that new fields are fuzzed without a change.

use std::sync::LazyLock;

use holdfast_proto::CLIENT_DESCRIPTORS;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

use crate::input::Input;

/// A message gets no further fields beyond this size.
const BYTES_MAX: usize = 16 * 1024;
/// Beyond the 100 levels of a decoder.
const DEPTH_MAX: usize = 128;
/// Few, so that keys, ranges, locks, users and roles meet.
const TEXTS: [&str; 10] = ["a", "b", "c", "\0", "", "a/", "a0", "a/1", "a/2", "root"];

pub static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(CLIENT_DESCRIPTORS).expect("the contract was compiled into this program"));

pub fn descriptor(name: &str) -> MessageDescriptor {
    POOL.get_message_by_name(name).expect("a message of the API")
}

pub fn generate(input: &mut Input<'_>, kind: &MessageDescriptor) -> Vec<u8> {
    generate_within(input, kind, DEPTH_MAX)
}

fn generate_within(input: &mut Input<'_>, kind: &MessageDescriptor, depth_left: usize) -> Vec<u8> {
    let (mut message, mut last_field) = (Vec::new(), 0);
    while message.len() < BYTES_MAX && depth_left > 0 {
        match (input.byte(), kind.fields().len()) {
            (0..64, _) | (_, 0) => break,
            (choice @ 64..244, fields) => {
                let field = kind.fields().nth(usize::from(choice) % fields).expect("one of the fields");
                last_field = message.len();
                match field.kind() {
                    Kind::Message(inner) => {
                        push_field(&mut message, field.number(), &generate_within(input, &inner, depth_left - 1));
                    }
                    Kind::Bytes | Kind::String => push_field(&mut message, field.number(), &text(input)),
                    _ => {
                        encode_key(field.number(), WireType::Varint, &mut message);
                        encode_varint(input.number(), &mut message);
                    }
                }
            }
            (244..248, _) => message.extend(input.bytes()),
            (248..252, _) => {
                let copies = input.below(256).min(BYTES_MAX / (message.len() - last_field).max(1));
                message.extend(message[last_field..].repeat(copies));
            }
            _ if kind.name() == "TxnRequest" => {
                (message, last_field) = ((0..input.below(64)).fold(message, |inner, _| txn_around(&inner)), 0);
            }
            _ => {}
        }
    }
    message
}

fn txn_around(inner: &[u8]) -> Vec<u8> {
    let (mut operation, mut txn) = (Vec::new(), Vec::new());
    push_field(&mut operation, 4, inner);
    push_field(&mut txn, 2, &operation);
    txn
}

pub fn text(input: &mut Input<'_>) -> Vec<u8> {
    match input.byte() {
        known @ 0..240 => TEXTS[usize::from(known) % TEXTS.len()].into(),
        240..252 => input.bytes().to_vec(),
        _ => vec![input.byte(); input.below(BYTES_MAX)],
    }
}

fn push_field(message: &mut Vec<u8>, number: u32, content: &[u8]) {
    encode_key(number, WireType::LengthDelimited, message);
    encode_varint(content.len() as u64, message);
    message.extend(content);
}
