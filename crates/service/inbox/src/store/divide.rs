//! Divides an insert whose sessions belong to several ranges.

use bifrust_kv::stream::Span;
use bifrust_planted::{planted, ranges::Fault};

use super::{Command, Insert};

pub(super) fn span(command: &Command) -> Option<Span> {
    let Command::Insert(insert) = command else {
        return None;
    };
    let keys = insert.targets.iter().map(|target| insert.key_of(target));
    if planted(Fault::InsertsUndivided) {
        Span::over(keys.take(1))
    } else {
        Span::over(keys)
    }
}

pub(super) fn divide(command: Command, at: &[u8]) -> Option<[Command; 2]> {
    let Command::Insert(mut insert) = command else {
        return None;
    };
    let targets = std::mem::take(&mut insert.targets).into_iter();
    let (before, behind) = targets.partition(|target| *insert.key_of(target) < *at);
    let with = |targets| {
        Command::Insert(Insert {
            targets,
            ..insert.clone()
        })
    };
    Some([with(before), with(behind)])
}
