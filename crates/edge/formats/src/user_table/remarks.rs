//! The errors and warnings about a file. Lines with the same message share one remark, because a wrong option concerns
//! every line.

use crate::types::{FileRemark, UserImport};

/// Maximum number of different errors, and of different warnings.
const REMARKS_MAX: usize = 100;

/// Maximum number of lines that a remark lists.
const LINES_MAX: usize = 20;

/// Maximum length of a message in bytes. A message can quote a topic rule of the file.
const MESSAGE_BYTES_MAX: usize = 400;

/// The errors and warnings about a file.
#[derive(Clone, Debug, Default)]
pub struct Remarks {
    /// The reasons why the file cannot be imported.
    pub errors: Vec<FileRemark>,
    /// Remarks that do not stop an import.
    pub warnings: Vec<FileRemark>,
}

impl Remarks {
    /// `line` is `None` for the whole file.
    pub fn error(&mut self, line: Option<u64>, message: &str) {
        add(&mut self.errors, line, message);
    }

    /// Adds a warning about a line, or about the whole file.
    pub fn warn(&mut self, line: Option<u64>, message: &str) {
        add(&mut self.warnings, line, message);
    }

    /// Adds the remarks of a node about one part of the file. Those that the reader has made already are left out.
    /// `original_line` gives the line in the whole file for a line of the part.
    pub fn add_of_part(
        &mut self,
        original_line: impl Fn(u64) -> u64,
        report: &UserImport,
        of_reader: &Self,
    ) {
        let lists = [
            (&mut self.errors, &report.errors),
            (&mut self.warnings, &report.warnings),
        ];
        for (own, of_node) in lists {
            let is_new = |new: &&FileRemark| {
                of_reader
                    .warnings
                    .iter()
                    .all(|it| it.message != new.message)
            };
            for new in of_node.iter().filter(is_new) {
                add(own, None, &new.message);
                if let Some(remark) = own.iter_mut().find(|it| it.message == new.message) {
                    remark.line_count += new.line_count;
                    remark
                        .lines
                        .extend(new.lines.iter().map(|line| original_line(*line)));
                    remark.lines.truncate(LINES_MAX);
                }
            }
        }
    }

    /// Whether there is no room for another error.
    pub(crate) fn is_full(&self) -> bool {
        self.errors.len() >= REMARKS_MAX
    }
}

fn add(remarks: &mut Vec<FileRemark>, line: Option<u64>, message: &str) {
    let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
    if let Some(remark) = remarks.iter_mut().find(|it| it.message == message) {
        remark.line_count += u64::from(line.is_some());
        if remark.lines.len() < LINES_MAX {
            remark.lines.extend(line);
        }
    } else if remarks.len() < REMARKS_MAX {
        remarks.push(FileRemark {
            message: message.to_owned(),
            lines: line.into_iter().collect(),
            line_count: line.is_some().into(),
        });
    }
}
