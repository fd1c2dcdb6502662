//! Compares and copies the compatibility levels of subjects. A registry's global level is never
//! changed.

use tidewire_shared::{Fault, RetryClass};

use super::{MissingSchemaAction, Registries};
use crate::subjects::SubjectVersion;

impl Registries {
    /// Compares the compatibility levels of `subject` and of `copy`, its name on the target, and
    /// copies the level if that is allowed. Returns a description of any remaining problem.
    pub(super) fn examine_level(
        &self,
        subject: &str,
        copy: &str,
        action: MissingSchemaAction,
    ) -> Result<Option<String>, Fault> {
        // If no version of the subject was copied, the report lists its schemas instead of its
        // level.
        let versions = version_of(copy, i32::MIN)..=version_of(copy, i32::MAX);
        if self.confirmed.range(versions).next().is_none() {
            return Ok(None);
        }

        let problem = match self.align_level(subject, copy, action) {
            Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                Some(format!("may have another level ({fault})"))
            }
            difference => difference?,
        };
        Ok(problem.map(|problem| format!("subject {} {problem}", copy.escape_debug())))
    }

    fn align_level(
        &self,
        subject: &str,
        copy: &str,
        action: MissingSchemaAction,
    ) -> Result<Option<String>, Fault> {
        let wanted = self.source.level(subject)?;
        let present = self.target.level(copy)?;
        if wanted == present {
            return Ok(None);
        }
        if action == MissingSchemaAction::Copy && self.has_only_copies(copy)? {
            return self.target.set_level(copy, &wanted).map(|()| None);
        }
        Ok(Some(format!("has {} instead of {}", present.escape_debug(), wanted.escape_debug())))
    }

    /// Whether all versions of a target subject are confirmed copies. A subject with other versions
    /// belongs to the target's clients.
    fn has_only_copies(&self, subject: &str) -> Result<bool, Fault> {
        let versions = self.target.live_versions(subject)?;
        Ok(versions
            .into_iter()
            .all(|number| self.confirmed.contains_key(&version_of(subject, number))))
    }
}

fn version_of(subject: &str, version: i32) -> SubjectVersion {
    SubjectVersion { subject: subject.to_owned(), version }
}
