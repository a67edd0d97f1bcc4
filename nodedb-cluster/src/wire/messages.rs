//! The messages of Raft whose layout on the wire differs from openraft's types.
//!
//! Nodes of different releases talk to each other, so these layouts never change. All other messages of Raft are sent
//! as openraft's types. The tests have the bytes of both kinds.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use crate::types::{LogId, Types, Vote};

/// A request for a vote or a pre-vote.
#[derive(Serialize, Deserialize)]
pub struct Candidacy {
    pub vote: Vote,
    pub last_log_id: Option<LogId>,
    /// Whether a leader has asked the candidate to take over. That leader's lease then does not prevent the vote.
    pub is_transfer: bool,
}

impl From<VoteRequest<Types>> for Candidacy {
    fn from(request: VoteRequest<Types>) -> Candidacy {
        let VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from,
        } = request;
        Candidacy {
            vote,
            last_log_id,
            is_transfer: leadership_transfer_from.is_some(),
        }
    }
}

impl From<Candidacy> for VoteRequest<Types> {
    /// openraft needs the leader that has asked for a transfer. That leader wrote the candidate's last entry: each
    /// leader logs an entry when it is elected, and its successor stands only when it has the leader's whole log.
    fn from(candidacy: Candidacy) -> VoteRequest<Types> {
        let last = candidacy.last_log_id.filter(|_| candidacy.is_transfer);
        let leader = last.map(|last| last.leader_id);
        VoteRequest {
            vote: candidacy.vote,
            last_log_id: candidacy.last_log_id,
            leadership_transfer_from: leader.map(|id| Vote::new_committed(id.term, id.node_id)),
        }
    }
}

/// A follower's response to entries or to a heartbeat.
#[derive(Serialize, Deserialize)]
pub enum AppendResponse {
    /// The follower has all entries of the request on disk.
    Success,
    /// The follower has the entries up to this one. No release sends it, but it keeps the numbers of the other variants.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry that precedes those of the request.
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<Types>> for AppendResponse {
    fn from(result: AppendResult<Types>) -> AppendResponse {
        match result {
            // `Raft::append_entries` accepts all entries of a request or none.
            Ok(_) => AppendResponse::Success,
            // Without the hint, the leader finds the end of the follower's log by a binary search.
            Err(AppendError::Conflict { log_id: _, hint: _ }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }
}

impl AppendResponse {
    /// Converts the response to a request whose entries follow `previous` and end with `last`. For a heartbeat the two
    /// are equal. Returns `None` if the response is impossible for that request.
    pub fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<Types>> {
        Some(match self {
            AppendResponse::Success => Ok(last),
            AppendResponse::PartialSuccess(id) if (previous..=last).contains(&id) => Ok(id),
            AppendResponse::PartialSuccess(_) => return None,
            AppendResponse::Conflict => Err(AppendError::Conflict {
                log_id: previous?,
                hint: None,
            }),
            AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
        VoteResponse,
    };
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::types::{Entry, LeaderId, decode, encode};
    use crate::wire::{Request, Response};

    fn id(index: u64) -> LogId {
        let (term, node_id) = (3, 2);
        LogId::new(LeaderId { term, node_id }, index)
    }

    fn leader() -> Vote {
        Vote::new_committed(3, 2)
    }

    fn candidate(leadership_transfer_from: Option<Vote>) -> VoteRequest<Types> {
        VoteRequest {
            vote: Vote::new(4, 5),
            last_log_id: Some(id(7)),
            leadership_transfer_from,
        }
    }

    #[track_caller]
    fn assert_bytes<T: Serialize + DeserializeOwned>(message: T, bytes: &[u8]) {
        assert_eq!(encode(&message, Vec::new()), bytes);
        let decoded: T = decode(bytes).expect("a message");
        assert_eq!(encode(&decoded, Vec::new()), bytes);
    }

    #[test]
    fn the_bytes_of_requests_stay_the_same() {
        let append = AppendEntriesRequest {
            vote: leader(),
            prev_log_id: Some(id(7)),
            entries: vec![Entry {
                log_id: id(8),
                payload: EntryPayload::Blank,
            }],
            leader_commit: Some(id(6)),
        };
        assert_bytes(
            Request::Append(append),
            &[0, 3, 2, 1, 1, 3, 2, 7, 1, 3, 2, 8, 0, 1, 3, 2, 6],
        );
        let vote = |from| Request::Vote(candidate(from).into());
        assert_bytes(vote(None), &[1, 4, 5, 0, 1, 3, 2, 7, 0]);
        assert_bytes(vote(Some(leader())), &[1, 4, 5, 0, 1, 3, 2, 7, 1]);
        let pre_vote = Request::PreVote(candidate(None).into());
        assert_bytes(pre_vote, &[2, 4, 5, 0, 1, 3, 2, 7, 0]);
        let transfer = TransferLeaderRequest::new(leader(), 5, Some(id(300)));
        assert_bytes(
            Request::TransferLeader(transfer),
            &[3, 3, 2, 1, 5, 1, 3, 2, 172, 2],
        );
    }

    #[test]
    fn the_bytes_of_responses_stay_the_same() {
        let append = |result: AppendResult<Types>| Response::Append(result.into());
        assert_bytes(append(Ok(Some(id(7)))), &[0, 0]);
        let partial = AppendResponse::PartialSuccess(Some(id(7)));
        assert_bytes(Response::Append(partial), &[0, 1, 1, 3, 2, 7]);
        let (log_id, hint) = (id(7), None);
        assert_bytes(append(Err(AppendError::Conflict { log_id, hint })), &[0, 2]);
        let higher = AppendError::HigherVote(leader());
        assert_bytes(append(Err(higher)), &[0, 3, 3, 2, 1]);
        let granted = VoteResponse::new(Vote::new(4, 5), Some(id(7)), true);
        assert_bytes(Response::Vote(granted), &[1, 4, 5, 0, 1, 1, 3, 2, 7]);
        assert_bytes(Response::TransferLeader(Ok(())), &[2, 0]);
        let refused = |error| Response::TransferLeader(Err(error));
        let (expected, actual) = (leader(), Vote::new(4, 5));
        assert_bytes(
            refused(TransferLeaderError::VoteChanged { expected, actual }),
            &[2, 1, 0, 3, 2, 1, 4, 5, 0],
        );
        let (expected, actual) = (Some(id(7)), None);
        assert_bytes(
            refused(TransferLeaderError::LogNotFlushed { expected, actual }),
            &[2, 1, 1, 1, 3, 2, 7, 0],
        );
        let installed = SnapshotResponse::new(leader());
        assert_bytes(Response::Snapshot(installed), &[4, 3, 2, 1]);
    }

    #[test]
    fn a_voter_learns_which_leader_has_asked_for_a_transfer() {
        for sent in [None, Some(leader())].map(candidate) {
            assert_eq!(VoteRequest::from(Candidacy::from(sent.clone())), sent);
        }
    }

    #[test]
    fn a_response_is_completed_from_its_request() {
        let result = |response: AppendResponse| response.into_result(Some(id(5)), Some(id(7)));
        assert_eq!(result(AppendResponse::Success), Some(Ok(Some(id(7)))));
        let (log_id, hint) = (id(5), None);
        let conflict = AppendError::Conflict { log_id, hint };
        assert_eq!(result(AppendResponse::Conflict), Some(Err(conflict)));
        let partial = |index| result(AppendResponse::PartialSuccess(Some(id(index))));
        assert_eq!([4, 6, 8].map(partial), [None, Some(Ok(Some(id(6)))), None]);
        let at_start = AppendResponse::Conflict.into_result(None, Some(id(7)));
        assert_eq!(at_start, None);
    }
}
