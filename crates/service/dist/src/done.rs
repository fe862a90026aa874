//! Callbacks of publishes that several services or nodes have to answer.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::{PublishError, Then};

type Done = Then<Result<(), PublishError>>;

struct Progress {
    left: usize,
    worst: Result<(), PublishError>,
    done: Option<Done>,
}

/// Divides a callback into this number of parts. After all of them were called, `done` gets the worst of their
/// results; without parts, it is called at once.
pub fn share_done(done: Done, parts: usize) -> Vec<Done> {
    match parts {
        0 => {
            done(Ok(()));
            return Vec::new();
        }
        1 => return vec![done],
        _ => {}
    }
    let progress = Arc::new(Mutex::new(Progress {
        left: parts,
        worst: Ok(()),
        done: Some(done),
    }));
    let part = |_| -> Done {
        let progress = progress.clone();
        Box::new(move |result| {
            let mut progress = progress.lock();
            progress.left -= 1;
            progress.worst = worse(progress.worst, result);
            let is_last = progress.left == 0;
            let done = progress.done.take_if(|_| is_last);
            let worst = progress.worst;
            drop(progress);
            if let Some(done) = done {
                done(worst);
            }
        })
    };
    (0..parts).map(part).collect()
}

fn worse(a: Result<(), PublishError>, b: Result<(), PublishError>) -> Result<(), PublishError> {
    match (a, b) {
        (Err(PublishError::Unknown), _) | (_, Err(PublishError::Unknown)) => {
            Err(PublishError::Unknown)
        }
        (Err(refused), _) | (_, Err(refused)) => Err(refused),
        (Ok(()), Ok(())) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn the_worst_result_counts_once_all_are_there() {
        let (ok, refused, unknown) = (
            Ok(()),
            Err(PublishError::Refused),
            Err(PublishError::Unknown),
        );
        for (results, expected) in [
            (&[][..], ok),
            (&[refused], refused),
            (&[ok, ok, ok], ok),
            (&[ok, refused], refused),
            (&[unknown, refused, ok], unknown),
        ] {
            let (tell, told) = mpsc::channel();
            let parts = share_done(
                Box::new(move |result| tell.send(result).unwrap()),
                results.len(),
            );
            assert_eq!(parts.len(), results.len());
            for (part, result) in parts.into_iter().zip(results) {
                assert!(told.try_recv().is_err());
                part(*result);
            }
            assert_eq!(told.try_iter().collect::<Vec<_>>(), [expected]);
        }
    }
}
