//! A correct session, and one for each violation.

use super::*;

/// a=1 at 2; a=2 and b=3 at 3; a deleted at 4; a=5 at 5.
fn expected_events() -> ExpectedEvents {
    let mut expected_events = ExpectedEvents::default();
    expected_events.add(2, "a", Some(1));
    expected_events.add(3, "a", Some(2));
    expected_events.add(3, "b", Some(3));
    expected_events.add(4, "a", None);
    expected_events.add(5, "a", Some(5));
    expected_events
}

fn state(value: u64, version: i64, created: i64, modified: i64) -> KeyState {
    KeyState { value, version, created, modified }
}

fn event(revision: i64, key: &str) -> SeenEvent {
    let shown = expected_events().changes[&revision][key];
    SeenEvent { key: key.to_owned(), revision, state: shown.state, before: shown.before }
}

fn session(from: i64, messages: Vec<Message>) -> Session {
    let (filter, before) = (Filter::All, PrevKvOption::Requested);
    Session { name: "w".to_owned(), prefix: String::new(), filter, prev_kv: before, start_revision: from, messages }
}

fn events(of: &[(i64, &str)]) -> Message {
    Message::Events(of.iter().map(|(revision, key)| event(*revision, key)).collect())
}

fn found(session: Session) -> Vec<(Property, i64)> {
    let found = check(&expected_events(), &[session]);
    found.into_iter().map(|violation| (violation.property, violation.revision)).collect()
}

#[test]
fn complete_watch_session_passes() {
    let all = [events(&[(2, "a")]), Message::Progress(2), events(&[(3, "a"), (3, "b"), (4, "a")]), events(&[(5, "a")])];
    assert_eq!(found(session(1, all.to_vec())), []);
    assert_eq!(found(session(1, all[..3].to_vec())), []);
    assert_eq!(found(session(4, vec![events(&[(4, "a"), (5, "a")]), Message::Progress(9)])), []);
    assert_eq!(session(1, all[..3].to_vec()).seen_up_to(), 4);
    assert_eq!(session(7, Vec::new()).seen_up_to(), 6);
    let only_b = Session { prefix: "b".to_owned(), ..session(1, vec![events(&[(3, "b")]), Message::Progress(5)]) };
    assert_eq!(found(only_b), []);
    let deletes = Session { filter: Filter::NoPuts, ..session(1, vec![events(&[(4, "a")])]) };
    assert_eq!(found(deletes), []);
}

#[test]
fn unordered_duplicate_and_split_events_are_reported() {
    let order = session(2, vec![events(&[(2, "a"), (4, "a"), (3, "a"), (3, "b")])]);
    assert_eq!(found(order), [(Property::Ordered, 3), (Property::Ordered, 3)]);
    let twice = session(2, vec![events(&[(2, "a"), (2, "a")])]);
    assert_eq!(found(twice), [(Property::Unique, 2)]);
    let apart = session(3, vec![events(&[(3, "a")]), events(&[(3, "b")])]);
    assert_eq!(found(apart), [(Property::Atomic, 3)]);
}

#[test]
fn missing_events_are_reported() {
    assert_eq!(
        found(session(2, vec![events(&[(2, "a"), (4, "a")])])),
        [(Property::Reliable, 3), (Property::Reliable, 3)]
    );
    // A resumed watch misses the event at its first revision.
    assert_eq!(found(session(4, vec![events(&[(5, "a")])])), [(Property::Reliable, 4)]);
    assert_eq!(found(session(4, vec![events(&[(3, "a"), (3, "b"), (4, "a")])])).len(), 2);
    assert_eq!(found(session(5, vec![events(&[(4, "a"), (5, "a")])])), [(Property::Resumable, 4)]);
    let marked = session(4, vec![Message::Progress(4), events(&[(5, "a")])]);
    assert_eq!(found(marked), [(Property::Bookmarkable, 4)]);
    let late = session(4, vec![Message::Progress(4), events(&[(4, "a")])]);
    assert_eq!(found(late), [(Property::Bookmarkable, 4), (Property::Bookmarkable, 4)]);
}

#[test]
fn wrong_event_content_is_reported() {
    let message = |change: &dyn Fn(&mut SeenEvent)| {
        let mut wrong = event(3, "a");
        change(&mut wrong);
        let others = Message::Events(vec![wrong, event(3, "b")]);
        found(session(3, vec![others]))
    };
    assert_eq!(message(&|event| event.before = None), [(Property::CorrectPrevKv, 3)]);
    assert_eq!(message(&|event| event.before = Some(state(9, 1, 2, 2))), [(Property::CorrectPrevKv, 3)]);
    assert_eq!(message(&|event| event.state = Some(state(2, 1, 3, 3))), [(Property::CorrectCreateRevision, 3)]);
    assert_eq!(message(&|event| event.state = Some(state(9, 2, 2, 3))), [(Property::MatchesHistory, 3)]);
    assert_eq!(message(&|event| event.state = None), [(Property::MatchesHistory, 3)]);
    let unasked = Session { prev_kv: PrevKvOption::NotRequested, ..session(4, vec![events(&[(4, "a")])]) };
    assert_eq!(found(unasked), [(Property::CorrectPrevKv, 4)]);
    let filtered = Session { filter: Filter::NoDeletes, ..session(4, vec![events(&[(4, "a")])]) };
    assert_eq!(found(filtered), [(Property::CorrectFilter, 4)]);
    let outside = Session { prefix: "b".to_owned(), ..session(4, vec![events(&[(4, "a")])]) };
    assert_eq!(found(outside), [(Property::CorrectFilter, 4)]);
    let mut nowhere = event(4, "a");
    nowhere.revision = 6;
    assert_eq!(found(session(6, vec![Message::Events(vec![nowhere])])), [(Property::MatchesHistory, 6)]);
}
