//! Tells the range what it needs to admit a command: how many rows it writes, and whether it may run on a full disk.

use super::Command;

pub(super) fn rows(command: &Command) -> usize {
    match command {
        Command::Insert(insert) => {
            let payload = crate::schema::message_len(&insert.message) / bifrust_kv::ROW_BYTES;
            let copies = if insert.is_stored_once.0 {
                1
            } else {
                insert.targets.len()
            };
            insert.targets.len() + copies * payload
        }
        Command::InsertRetained(insert) => insert.messages.len(),
        Command::Subscribe(it) => it.subscriptions.len(),
        Command::Unsubscribe(it) => it.filters.len(),
        Command::ConfirmRoutes(confirm) => confirm.gone.len(),
        Command::SetDormant(set) => set.filters.len(),
        Command::Forget(forget) => forget.records.len(),
        Command::Group(command) => command.action.rows(),
        Command::Purge(_) | Command::IndexQueue(_) => crate::schema::Block::ENTRIES as usize,
        // Removing a row costs less than writing one.
        Command::Settle(settle) => (settle.received.len() + settle.done.len()).div_ceil(4),
        Command::Attach(_) | Command::Detach(_) => 3,
        _ => 1,
    }
}

/// Commands that delete data are allowed below the minimum of free disk space. So is a connect
/// that resumes a session, since the client will empty its queue.
pub(super) fn frees_space(command: &Command) -> bool {
    match command {
        Command::Attach(attach) => !attach.clean_start && attach.will.is_none(),
        Command::Subscribe(_)
        | Command::EndRetained(_)
        | Command::Insert(_)
        | Command::InsertRetained(_)
        | Command::InsertMoved(_)
        | Command::BeginInbound(_)
        | Command::StorePicks(_) => false,
        Command::Group(command) => command.action.frees_space(),
        Command::Detach(_)
        | Command::Unsubscribe(_)
        | Command::End(_)
        | Command::EndMarked(_)
        | Command::ConfirmRoutes(_)
        | Command::Settle(_)
        | Command::ReleaseInbound(_)
        | Command::Expire(_)
        | Command::WillSent(_)
        | Command::ClaimWill(_)
        | Command::ReleaseWill(_)
        | Command::Sweep(_)
        | Command::IndexQueue(_)
        | Command::SetLimits(_)
        | Command::CheckRoom(_)
        | Command::Reconcile(_)
        | Command::Purge(_)
        | Command::SetDormant(_)
        | Command::Hold(_)
        | Command::ReserveId(_)
        | Command::Forget(_)
        | Command::MarkSeated(_)
        | Command::MarkMember(_)
        | Command::MarkLoss(_)
        | Command::Extend(_)
        | Command::Told(_)
        | Command::Tidy(_) => true,
    }
}
