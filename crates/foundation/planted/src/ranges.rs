//! Faults that can be planted into the replication code, and into the services on top of it; the simulations have to
//! find each of them.

/// One way to break a guarantee. Only tests plant faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Votes and replies to log entries leave before the state that they promise is synced.
    AnswersBeforeSync,
    /// A reply that needs no sync of its own overtakes the sync of earlier entries.
    AnswersOvertakeSync,
    /// The vote is not written.
    VoteNotWritten,
    /// The term is not written.
    TermNotWritten,
    /// A leader counts entries of earlier terms as committed once a quorum has them.
    CommitIgnoresTerms,
    /// A leader counts its own copy of an entry before it is synced.
    CountedBeforeSync,
    /// A read is allowed without asking a quorum whether this replica still leads.
    ReadsUnconfirmed,
    /// When log entries are replaced, old ones beyond the new end of the log stay on disk.
    ReplacedEntriesStay,
    /// Entries that are sent again join a waiting append without entries, which keeps its index.
    AppendsMerged,
    /// The log is cut beyond the applied index.
    CutPastApplied,
    /// Rows are written without the applied index that belongs to them.
    AppliedNotWritten,
    /// A snapshot is installed without its position in the log.
    SnapshotWithoutIndex,
    /// A snapshot is installed although the log already has later entries.
    SnapshotOverNewerLog,
    /// Old rows stay when a snapshot is installed.
    SnapshotKeepsOldRows,
    /// A snapshot is installed without its list of replicas.
    SnapshotWithoutReplicas,
    /// A new replica gets the id of a former one.
    NumbersUsedAgain,
    /// After a start, learners count as voters.
    LearnersVote,
    /// A split is carried out for bounds that the range no longer has.
    StaleSplitAccepted,
    /// Commands are applied although the range was split after they were proposed.
    StaleCommandsAccepted,
    /// After a split, neither range holds the split key.
    SplitLosesKey,
    /// A change of replicas restores the bounds that the range had when the change was proposed.
    ChangeUndoesSplit,
    /// A replica accepts a snapshot with keys that belong to another range on this node.
    OverlapsAccepted,
    /// After a start in the middle of a change of replicas, the old voters do not count.
    OldVotersForgotten,
    /// A sleeping follower wakes neither when its leader's node is silent nor on a request.
    FollowersSleepOn,
    /// Replicas go to sleep although one of them lacks log entries.
    SleepsBehind,
    /// A range applies a command again that a sender sends again.
    RepeatsApplied,
    /// A range applies a command although the one before it is missing.
    GapsIgnored,
    /// A range does not write which commands of a stream it has applied.
    StreamsNotWritten,
    /// A snapshot does not say which commands of each stream were applied.
    SnapshotWithoutStreams,
    /// A replica permits a read while rows are deferred.
    DeferredRowsUnread,
    /// A replica stores the index of an entry whose rows are deferred as applied.
    DeferredRowsCounted,
    /// A snapshot lacks the rows that are deferred.
    SnapshotWithoutDeferredRows,
    /// A sender reports a command as not applied although a node may still apply it.
    DoubtForgotten,
    /// A queue stores a message again when its publisher sends it again.
    MessagesTakenAgain,
    /// An older retained message replaces a newer one.
    OlderMessagesWin,
    /// A late copy of the command that created a route restores the route after its removal.
    RemovalsForgotten,
    /// SUBACK does not wait until all nodes with a lease have the new route.
    SubackUnannounced,
    /// A new leader of routes does not wait for the nodes that hold leases of the former one.
    LeasesForgotten,
    /// A node uses the routes in its memory after its lease has ended.
    LeasesNeverEnd,
    /// An older connection of a session can still change it after a newer one.
    OwnersUnfenced,
    /// A connect that arrives late takes the session from a newer connection on another node.
    LateAttachesAccepted,
    /// A connect that was refused because of a newer connection is sent again, as if it were the newest.
    RefusedAttachesRepeated,
    /// When a client connects again, its session forgets which QoS 2 messages it has not released.
    KeysForgotten,
    /// A node sends a will without having claimed it.
    WillsUnclaimed,
    /// A message for sessions in two ranges is stored in the first of them only.
    InsertsUndivided,
    /// All parts of a command wait until the ranges of all its keys are known.
    PartsTogether,
    /// When a message is given up for some of its sessions, later ones of its publisher are still stored for these.
    ChainsUnbroken,
    /// A message is acknowledged before the node that stores it has confirmed that.
    InsertsUnconfirmed,
    /// The last page of a range's routes is believed for the keys of the next range too.
    GapsUnbounded,
    /// Without a lease, a publish gets the result of a read of routes that began before it arrived.
    OlderReadJoined,
    /// Spans of routes stay in memory when the node's hold on their range ends.
    SpansSurviveDrop,
    /// A cached match knows only the first of the leases under which it was read.
    LeaseOfMatchMissing,
    /// After a change of the leader, connections do not look for messages that the former one has not sent.
    PushesForgotten,
    /// The search for retained messages ends where a range ends.
    RetainedOfOneRange,
    /// A message reaches the connected transient sessions of one node only.
    LiveOfOneNode,
    /// A retained message is sent although a newer one of its topic has arrived live.
    RetainedOvertaken,
    /// When a QoS 2 message is repeated, another member of a group may get it.
    PicksForgotten,
    /// An ordered group picks any member for each message.
    OrderedGroupsMixed,
    /// A session that gets a QoS 2 message for a plain subscription refuses the copy for a group.
    SecondCopiesRefused,
    /// PUBREL is sent before it is stored that the client has the message.
    ReleasedUnstored,
    /// The leader of routes gives a lease to a new node before the range has stored that this node may have one.
    RostersUnstored,
    /// A node that starts removes the routes of all nodes, not only those of its own earlier starts.
    RunningNodesSwept,
    /// A node of a new cluster accepts clients while one disk holds everything.
    OneVoterSuffices,
    /// A lost replica is removed before another one has taken its place.
    LostVotersDropped,
    /// Ranges move to a node that is to be stopped.
    DrainedNodesFilled,
    /// A node refuses commands that only newer programs know, instead of leaving them to these.
    NewerCommandsRefused,
    /// A shard sends PUBACK or PUBREC before the queues of persistent sessions have stored the message.
    AcknowledgedBeforeStored,
    /// A shard routes a client's publishes although the will of its earlier connection is not sent yet.
    EarlierWillIgnored,
    /// An operator changes or ends a stored session although its client has returned.
    StoredChangesUnfenced,
    /// A node that the others have excluded because of its links keeps its clients.
    ExcludedNodesServe,
    /// A node that starts keeps the time of its own wall clock.
    OwnTimeKept,
    /// A node keeps the transient sessions that have missed messages of another node.
    NoticesIgnored,
    /// A lane of a group's queue goes to another member although the previous one still has loans.
    LanesShared,
    /// A loan gets another packet identifier when it is pushed again.
    LoanIdsChanged,
    /// The QoS 2 messages of an absent member go back to its group's queue.
    SentLoansReturned,
    /// The members of groups learn neither of new declarations nor of lost pushes.
    GroupNewsLost,
    /// The row of a finished message of a group stays, although the group keeps no history.
    FinishedRowsStay,
    /// A message is set aside although it has not failed alone.
    BystandersSetAside,
    /// A message that a member has refused goes back to its group's queue.
    RefusedLoansReturned,
    /// A member that has exceeded its group's time limit gets its lanes again.
    DemotionsIgnored,
    /// The join rules of groups are not applied to connected members.
    JoinRulesUnreviewed,
    /// A rewind leaves out the messages of its first half second.
    RewindsShort,
    /// A repeated rewind is carried out again.
    RewindsRepeated,
    /// A full queue drops a message, and does not mark its session.
    DropsUnmarked,
    /// The mark of a session is only in memory.
    MarksUnstored,
    /// A mark is cleared before the client has learnt of it.
    MarksClearedEarly,
    /// The full queue of a group does not mark its members.
    MembersUnmarked,
}

impl Fault {
    /// All faults that the simulation of ranges has to find.
    pub const ALL: [Self; 36] = [
        Self::AnswersBeforeSync,
        Self::AnswersOvertakeSync,
        Self::VoteNotWritten,
        Self::TermNotWritten,
        Self::CommitIgnoresTerms,
        Self::CountedBeforeSync,
        Self::ReadsUnconfirmed,
        Self::ReplacedEntriesStay,
        Self::AppendsMerged,
        Self::CutPastApplied,
        Self::AppliedNotWritten,
        Self::SnapshotWithoutIndex,
        Self::SnapshotOverNewerLog,
        Self::SnapshotKeepsOldRows,
        Self::SnapshotWithoutReplicas,
        Self::NumbersUsedAgain,
        Self::LearnersVote,
        Self::StaleSplitAccepted,
        Self::StaleCommandsAccepted,
        Self::SplitLosesKey,
        Self::ChangeUndoesSplit,
        Self::OverlapsAccepted,
        Self::OldVotersForgotten,
        Self::FollowersSleepOn,
        Self::SleepsBehind,
        Self::RepeatsApplied,
        Self::GapsIgnored,
        Self::StreamsNotWritten,
        Self::SnapshotWithoutStreams,
        Self::DoubtForgotten,
        Self::MessagesTakenAgain,
        Self::OlderMessagesWin,
        Self::RemovalsForgotten,
        Self::DeferredRowsUnread,
        Self::DeferredRowsCounted,
        Self::SnapshotWithoutDeferredRows,
    ];

    /// Those of services on several nodes, which the simulation of ranges cannot notice.
    pub const OF_SERVICES: [Self; 46] = [
        Self::DropsUnmarked,
        Self::MarksUnstored,
        Self::MarksClearedEarly,
        Self::MembersUnmarked,
        Self::FinishedRowsStay,
        Self::BystandersSetAside,
        Self::RefusedLoansReturned,
        Self::DemotionsIgnored,
        Self::JoinRulesUnreviewed,
        Self::RewindsShort,
        Self::RewindsRepeated,
        Self::LanesShared,
        Self::LoanIdsChanged,
        Self::SentLoansReturned,
        Self::GroupNewsLost,
        Self::SubackUnannounced,
        Self::LeasesForgotten,
        Self::LeasesNeverEnd,
        Self::OwnersUnfenced,
        Self::LateAttachesAccepted,
        Self::RefusedAttachesRepeated,
        Self::KeysForgotten,
        Self::WillsUnclaimed,
        Self::InsertsUndivided,
        Self::PartsTogether,
        Self::ChainsUnbroken,
        Self::InsertsUnconfirmed,
        Self::GapsUnbounded,
        Self::OlderReadJoined,
        Self::SpansSurviveDrop,
        Self::LeaseOfMatchMissing,
        Self::PushesForgotten,
        Self::RetainedOfOneRange,
        Self::RetainedOvertaken,
        Self::LiveOfOneNode,
        Self::PicksForgotten,
        Self::OrderedGroupsMixed,
        Self::SecondCopiesRefused,
        Self::ReleasedUnstored,
        Self::RostersUnstored,
        Self::AcknowledgedBeforeStored,
        Self::EarlierWillIgnored,
        Self::StoredChangesUnfenced,
        Self::ExcludedNodesServe,
        Self::OwnTimeKept,
        Self::NoticesIgnored,
    ];

    /// Those that only senders of streams notice.
    pub const OF_STREAMS: [Self; 5] = [
        Self::RepeatsApplied,
        Self::GapsIgnored,
        Self::StreamsNotWritten,
        Self::SnapshotWithoutStreams,
        Self::DoubtForgotten,
    ];
}
