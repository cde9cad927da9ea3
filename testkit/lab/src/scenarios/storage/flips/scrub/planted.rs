//! Planted bugs in the scrub, which the trials must find.

use crate::scenarios::planting::bugs;

bugs! {
    /// A bug in the scrub.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Planted {
        /// The index of a sealed file is not verified.
        SkipsIndex = "scrub-skips-index", plants scrub::SkipsIndex;
        /// A digest reflects deletions that were applied after its cut.
        IgnoresCut = "digest-ignores-cut", plants scrub::IgnoresCut;
    }
    const ALL: &[Self];
}
