//! Declares the scenarios' planted bugs, and plants them for the duration of a run.

use std::cell::Cell;

use crate::scenarios::prelude::*;

/// An enum that [`bugs`] has declared.
pub(crate) trait Bug: Copy {
    /// Returns the command-line name.
    fn name(self) -> &'static str;

    /// Returns the function that turns the bug on or off on this thread, if the bug is inside
    /// another crate. The scenario itself implements the other bugs.
    fn switch(self) -> Option<fn(bool)>;

    /// Returns whether this build can plant the bug.
    fn is_available(self) -> bool {
        cfg!(feature = "planted") || self.switch().is_none()
    }
}

thread_local! {
    /// During [`unplanted`], whether a bug has been left out.
    static LEFT_OUT: Cell<Option<bool>> = const { Cell::new(None) };
    static IN_SIMULATOR: Cell<Option<Simulator>> = const { Cell::new(None) };
}

/// A bug that the simulated machines or outside systems of `everything` cause.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Simulator {
    AckBeforeFsync,
    HandOverUnstopped,
    SinkUnfenced,
}

pub(super) fn is_planted(bug: Simulator) -> bool {
    IN_SIMULATOR.get() == Some(bug)
}

/// Runs a seed with the plan that exposes a bug, but without the bug. Returns `None` if the scenario
/// itself implements the bug, which then has no such plan.
pub fn unplanted(run_with_bug: impl FnOnce() -> Report) -> Option<Report> {
    LEFT_OUT.set(Some(false));
    let report = run_with_bug();
    (LEFT_OUT.take() == Some(true)).then_some(report)
}

/// Returns whether this is a run of [`unplanted`].
pub(super) fn is_left_out() -> bool {
    LEFT_OUT.get().is_some()
}

/// Runs a closure with a bug planted on this thread.
pub(super) fn with_bug(bug: Option<impl Bug>, run: impl FnOnce() -> Report) -> Report {
    let switch = bug.and_then(Bug::switch);
    if is_left_out() {
        LEFT_OUT.set(Some(switch.is_some()));
        return switch.map(|_| run()).unwrap_or_default();
    }
    let Some(switch) = switch else { return run() };
    switch(true);
    let report = run();
    switch(false);
    report
}

/// Declares a public enum of bugs. Each row has a variant, its command-line name, and:
///
/// - `plants module::Variant` if the bug is inside another crate. The module is one of `inside`.
/// - `needs [..]`, in all rows or in none, with the `Fault`s that expose the bug.
macro_rules! bugs {
    (
        $(#[$meta:meta])*
        pub enum $name:ident {$(
            $(#[$doc:meta])*
            $variant:ident = $text:literal $(, plants $module:ident::$bug:ident)?;
        )*}
        const ALL: $($all:tt)*
    ) => {
        duractor_testkit::__private::named_enum! {
            $(#[$meta])*
            pub enum $name { $($(#[$doc])* $variant = $text,)* }
            pub fn name;
            const ALL: $($all)*
        }

        impl $crate::scenarios::planting::Bug for $name {
            fn name(self) -> &'static str {
                $name::name(self)
            }

            fn switch(self) -> Option<fn(bool)> {
                $($(if self == Self::$variant {
                    return Some(|_is_on| {
                        #[cfg(feature = "planted")]
                        {
                            use $crate::scenarios::planting::inside::$module::{Bug, plant};
                            plant(_is_on.then_some(Bug::$bug));
                        }
                    });
                })?)*
                None
            }
        }
    };
    (
        $(#[$meta:meta])*
        pub enum $name:ident {$(
            $(#[$doc:meta])*
            $variant:ident = $text:literal $(, plants $module:ident::$bug:ident)?, needs $needs:tt;
        )*}
        const ALL: $($all:tt)*
    ) => {
        $crate::scenarios::planting::bugs! {
            $(#[$meta])*
            pub enum $name { $($(#[$doc])* $variant = $text $(, plants $module::$bug)?;)* }
            const ALL: $($all)*
        }

        impl $name {
            /// Returns the faults that expose the bug. Other random faults are injected as well.
            pub(super) fn needs(self) -> &'static [Fault] {
                match self { $(Self::$variant => &$needs,)* }
            }
        }
    };
}

pub(super) use bugs;

/// The enums of bugs in the other crates, each with the function that plants one of its variants.
#[cfg(feature = "planted")]
pub(super) mod inside {
    pub(crate) use {duractor_backup::planted as backup, duractor_postgres::planted as postgres};

    pub(crate) mod journal {
        pub(crate) use duractor_journal::planted::{Planted as Bug, plant};
    }

    pub(crate) mod scrub {
        pub(crate) use duractor_journal::planted::{Scrub as Bug, plant_in_scrub as plant};
    }

    pub(crate) mod node {
        pub(crate) use duractor::planted::{Planted as Bug, plant};
    }

    pub(in crate::scenarios) mod simulator {
        pub(in crate::scenarios) use super::super::Simulator as Bug;

        pub(in crate::scenarios) fn plant(bug: Option<Bug>) {
            super::super::IN_SIMULATOR.set(bug);
        }
    }

    pub(crate) mod snapshot {
        pub(crate) enum Bug {
            UncheckedValues,
        }

        pub(crate) fn plant(bug: Option<Bug>) {
            duractor_snapshot::planted::plant_unchecked_values(bug.is_some());
        }
    }
}
