//! The JSON of the gateway, in both directions.
//!
//! A request that is read must be a valid message, and a message that is written must be read as the same.

use holdfast_base::types::Limits;
use holdfast_node::gateway::json::{self, ValueScanner};
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor};

use crate::input::Input;
use crate::message::{POOL, generate};

pub fn check(input: &mut Input<'_>) {
    let methods = POOL.services().filter(|service| !service.full_name().starts_with("holdfast."));
    let methods: Vec<_> = methods.flat_map(|service| service.methods().collect::<Vec<_>>()).collect();
    let method = input.choose(&methods);
    let (kind, mut text) = (input.choose(&[method.input(), method.output()]), Vec::new());
    match input.below(4) {
        0 => text.extend(input.rest()),
        _ => {
            let _may_be_invalid = json::write(&kind, generate(input, &kind).into(), &mut text);
            (0..input.below(4)).for_each(|_| input.damage(&mut text));
        }
    }
    let mut scanner = ValueScanner::default();
    let end = (0..=text.len()).step_by(7).chain([text.len()]).find_map(|end| scanner.end_of_value(&text[..end]));
    assert_eq!(end, ValueScanner::default().end_of_value(&text), "the end depends on how the text arrives");
    if let Some(message) = read(&text, &kind) {
        let mut written = Vec::new();
        json::write(&kind, message.encode_to_vec().into(), &mut written).expect("what was read is a valid message");
        assert_eq!(read(&written, &kind).map(|again| again.encode_to_vec()), Some(message.encode_to_vec()));
    }
}

fn read(text: &[u8], kind: &MessageDescriptor) -> Option<DynamicMessage> {
    json::read(text, kind, Limits::default().request_parts_max()).ok()
}
