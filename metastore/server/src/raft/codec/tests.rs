use std::fmt::Debug;

use openraft::entry::RaftEntry;

use super::*;

#[test]
fn messages_round_trip() {
    let at = |term, index| LogId { leader_id: CommittedLeaderId::new(term), index };
    let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId::from).collect::<BTreeSet<_>>();
    let addresses = [1, 2, 3].map(|id| (NodeId::from(id), Address(format!("host:{id}"))));
    let membership =
        Membership::new(vec![nodes(&[1, 2]), nodes(&[2])], BTreeMap::from(addresses)).unwrap();
    let vote = Vote::new_committed(7, NodeId::from(2));

    check_round_trip(at(3, 4));
    check_round_trip(vote);
    check_round_trip(Vote::new(0, NodeId::from(9)));
    check_round_trip(membership.clone());
    check_round_trip(Membership::default());
    check_round_trip(SnapshotMeta::default());
    check_round_trip(SnapshotMeta {
        last_log_id: Some(at(3, 9)),
        last_membership: StoredMembership::new(Some(at(2, 1)), membership.clone()),
    });
    let entries = [
        Entry::new(at(1, 1), EntryPayload::Blank),
        Entry::new(at(1, 2), EntryPayload::Normal(Data("data".into()))),
        Entry::new(at(2, 3), EntryPayload::Normal(Data(Bytes::new()))),
        Entry::new(at(2, 4), EntryPayload::Membership(membership)),
    ];
    for entry in entries.clone() {
        check_round_trip(entry);
    }
    check_round_trip(VoteRequest::new(vote, Some(at(1, 4))));
    check_round_trip(VoteResponse { vote, vote_granted: true, last_log_id: None });
    check_round_trip(TransferLeaderRequest::new(vote, NodeId::from(3), Some(at(5, 6))));
    check_round_trip(SnapshotResponse::new(vote));

    let request = AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries: entries.to_vec(),
        leader_commit: Some(at(1, 3)),
    };
    let again = AppendEntriesRequest::decode(request.encode().into()).unwrap();
    assert_eq!((again.vote, again.prev_log_id), (request.vote, request.prev_log_id));
    assert_eq!((again.entries, again.leader_commit), (request.entries, request.leader_commit));
}

fn check_round_trip<T: Coded + Debug + PartialEq>(value: T) {
    assert_eq!(T::decode(value.encode().into()).unwrap(), value);
}

#[test]
fn invalid_messages_are_rejected() {
    assert!(Vote::decode(Bytes::from_static(b"\xff")).is_err());
    // A vote without a candidate, and an entry without a log id.
    assert!(Vote::decode(Bytes::new()).is_err());
    assert!(Entry::decode(Bytes::new()).is_err());
    assert!(VoteRequest::decode(Bytes::new()).is_err());
}

#[test]
fn the_result_of_an_append_refers_to_its_request() {
    let at = |term, index| LogId::new(CommittedLeaderId::new(term), index);
    let (vote, entries) =
        (Vote::new(2, NodeId::from(1)), vec![Entry::new(at(2, 5), EntryPayload::Blank)]);
    let request =
        AppendEntriesRequest { vote, prev_log_id: Some(at(1, 4)), entries, leader_commit: None };
    let conflict = AppendError::Conflict { log_id: at(1, 4), hint: None };
    for result in [Ok(Some(at(2, 5))), Err(conflict), Err(AppendError::HigherVote(vote))] {
        assert_eq!(decode_appended(encode_appended(&result).into(), &request), Ok(result));
    }
    for unknown in [&[][..], &[9 << 3 | 2, 0]] {
        assert!(decode_appended(Bytes::from_static(unknown), &request).is_err());
    }
}
