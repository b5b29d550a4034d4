use super::*;

fn id(number: u8) -> EndpointId {
    iroh::SecretKey::from_bytes(&[number; 32]).public()
}

/// A table in which the neighbor 0 and the further member 1 have answered version 1.
fn answered(now: Instant) -> MemberTable {
    let mut table = MemberTable::new(now);
    table.update(&[id(0)], 1, now);
    table.add(id(1), now);
    for member in table.members.values_mut() {
        (member.answered, member.pass) = (1, 1);
    }
    table
}

#[test]
fn a_new_follow_makes_members_pending_until_they_answer_or_fail() {
    let now = Instant::now();
    let mut table = answered(now);
    assert!(table.coverage(true).is_complete());
    assert_eq!(table.due(now).count(), 0);
    table.update(&[id(0)], 2, now);
    assert_eq!(table.coverage(true), FollowCoverage { pending: 2, ..Default::default() });
    assert_eq!(table.coverage(false).over_limit, 1);
    table.add(id(1), now).unwrap().fail(1, now);
    assert_eq!(
        table.coverage(true),
        FollowCoverage { pending: 1, failed: 1, ..Default::default() }
    );
    assert_eq!([now, now + MIN_INTERVAL].map(|at| table.due(at).count()), [1, 2]);
    table.request(3);
    assert_eq!(table.due(now).count(), 2);
}

#[test]
fn members_beyond_the_limit_are_counted_and_replace_failing_ones() {
    let now = Instant::now();
    let mut table = answered(now);
    for number in 2..=30 {
        table.add(id(number), now);
    }
    let expected = FollowCoverage { answered: 2, pending: 23, over_limit: 6, ..Default::default() };
    assert_eq!(table.coverage(true), expected);
    table.add(id(2), now).unwrap().fail(2, now);
    assert!(table.add(id(30), now).is_some());
    assert_eq!(table.coverage(true), expected);
}

#[test]
fn an_idle_day_has_six_passes() {
    let (now, neighbors) = (Instant::now(), [id(0)]);
    let mut table = answered(now);
    for second in (0..86_400).step_by(10) {
        table.update(&neighbors, 1, now + Duration::from_secs(second));
    }
    assert_eq!(table.pass, 6);
}

#[test]
fn sessions_get_rarer_while_the_follows_keep_changing() {
    let mut member = Member::default();
    let mut now = Instant::now();
    let mut session = |version, quiet_s| {
        now += Duration::from_secs(quiet_s);
        member.space_sessions(version, now);
        let spacing = member.not_before.take().map_or(Duration::ZERO, |at| at - now);
        now += spacing;
        spacing.as_secs()
    };
    assert_eq!([1, 2, 3, 4, 5, 6].map(|version| session(version, 0)), [2, 8, 32, 128, 300, 300]);
    assert_eq!(session(6, 0), 0, "a pass without a change");
    assert_eq!(session(7, 300), 2, "after ten quiet minutes");
    member.end_spacing();
    member.space_sessions(8, now);
    assert_eq!(member.not_before, Some(now + MIN_SPACING), "after a session that brought events");
}
