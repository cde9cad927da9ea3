//! Raising the version in `META` once the log has [data that release 0.1.0 must not
//! open](crate::log::format::later_data).

use std::{io, sync::atomic::Ordering};

use super::shared::LogContext;
use crate::{
    erasure::register_of,
    error::JournalError,
    id::{EntityId, Seq},
    log::{
        format::{
            later_data::{EARLIER_MAX_SHARDS, is_later_entity, is_later_term},
            layout::Meta,
        },
        segment::read_mode::ReadMode,
    },
};

impl LogContext {
    pub(crate) fn meta(&self) -> Meta {
        Meta { log_id: self.log_id, shards: self.config.shards }
    }

    pub(crate) fn is_format_raised(&self) -> bool {
        self.format_raised.load(Ordering::Acquire)
    }

    /// Raises the version durably. Blocks on the disk.
    pub(crate) fn raise_format(&self) -> io::Result<()> {
        self.meta().raise(&*self.env.disk, self.dir())?;
        self.format_raised.store(true, Ordering::Release);
        Ok(())
    }

    /// Reads the version of a log that has just been opened, and raises it for the data that an
    /// earlier release stored without doing so. Blocks on the disk.
    pub(crate) fn load_format(&self) -> Result<(), JournalError> {
        if Meta::is_raised(&*self.env.disk, self.dir())? {
            self.format_raised.store(true, Ordering::Release);
        } else if self.has_later_data() {
            let failed = |error| JournalError::io("updating", Meta::path(self.dir()), &error);
            self.raise_format().map_err(failed)?;
        }
        Ok(())
    }

    /// Looks for such data wherever that needs no scan of the sealed files.
    fn has_later_data(&self) -> bool {
        let files = self.files.now();
        let map = files.map();
        let is_later = |id: &EntityId| is_later_entity(id.kind().as_bytes(), id.key().as_bytes());
        let has_erasures = |shard| {
            let head = files.head(&register_of(shard, map.clone()), ReadMode::Blocking);
            head.is_ok_and(|head| head.last_seq > Seq::ZERO)
        };
        map.count() > map.initial().min(EARLIER_MAX_SHARDS)
            || self.groups.iter().any(|group| is_later_term(group.replica().epoch.0))
            || files.live.iter().any(|live| live.with(|index| index.entities.keys().any(is_later)))
            || map.shards().any(has_erasures)
    }
}
