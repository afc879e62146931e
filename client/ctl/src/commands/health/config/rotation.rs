//! The next safe step of a change of the CA: all trust the new one, then all use it, then none trusts the old one.

/// What a member has on one port. CAs are numbered by age, the oldest first.
pub(super) struct Standing<'a> {
    pub(super) member: &'a str,
    pub(super) trusted: Vec<usize>,
    /// Those that have issued its certificate.
    pub(super) issuers: Vec<usize>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    /// No member has a file of CAs.
    Unknown,
    /// The first member would reject a new connection of the second.
    Broken(&'a str, &'a str),
    /// All trust one CA, and use it.
    Finished,
    Trust(usize, Vec<&'a str>),
    Issue(usize, Vec<&'a str>),
    Distrust(usize, Vec<&'a str>),
}

/// With `verifies_members`, each must trust the issuer of each other. The client port may trust CAs only for clients.
pub(super) fn next_step<'a>(members: &[Standing<'a>], verifies_members: bool) -> Step<'a> {
    let cas = || members.iter().flat_map(|member| member.trusted.iter().copied());
    let (Some(oldest), Some(newest)) = (cas().min(), cas().max()) else { return Step::Unknown };
    for verifier in members.iter().filter(|it| verifies_members && !it.trusted.is_empty()) {
        let is_rejected = |other: &&Standing<'_>| !other.issuers.iter().any(|ca| verifier.trusted.contains(ca));
        if let Some(other) = members.iter().filter(|other| other.member != verifier.member).find(is_rejected) {
            return Step::Broken(verifier.member, other.member);
        }
    }
    let those = |is_due: &dyn Fn(&Standing<'_>) -> bool| {
        Some(members.iter().filter(|it| is_due(it)).map(|it| it.member).collect::<Vec<_>>()).filter(|it| !it.is_empty())
    };
    if let Some(due) = those(&|it| !it.trusted.contains(&newest)) {
        Step::Trust(newest, due)
    } else if let Some(due) = those(&|it| !it.issuers.is_empty() && !it.issuers.contains(&newest)) {
        Step::Issue(newest, due)
    } else if let Some(due) = those(&|it| oldest != newest && it.trusted.contains(&oldest)) {
        Step::Distrust(oldest, due)
    } else {
        Step::Finished
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of the members a and b: the trusted CAs and the issuer.
    fn step(a: (&[usize], usize), b: (&[usize], usize)) -> Step<'static> {
        let standing = |member, (trusted, issuer): (&[usize], _)| Standing {
            member,
            trusted: trusted.to_vec(),
            issuers: vec![issuer],
        };
        next_step(&[standing("a", a), standing("b", b)], true)
    }

    #[test]
    fn each_step_is_finished_on_all_members_before_the_next() {
        assert_eq!(step((&[0], 0), (&[0], 0)), Step::Finished);
        assert_eq!(step((&[0, 1], 0), (&[0], 0)), Step::Trust(1, vec!["b"]));
        assert_eq!(step((&[0, 1], 1), (&[0], 0)), Step::Broken("b", "a"));
        assert_eq!(step((&[0, 1], 1), (&[0, 1], 0)), Step::Issue(1, vec!["b"]));
        assert_eq!(step((&[1], 1), (&[0, 1], 0)), Step::Broken("a", "b"));
        assert_eq!(step((&[1], 1), (&[0, 1], 1)), Step::Distrust(0, vec!["b"]));
    }
}
