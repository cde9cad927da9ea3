//! Short definitions of commands and their handlers. The integration tests of the test kit and of
//! the framework include this file too.

/// Defines commands, each as its struct followed by its reply type.
macro_rules! commands {
    () => {};
    ($(#[$doc:meta])* $vis:vis struct $name:ident { $($fields:tt)* } -> $reply:ty;
     $($rest:tt)*) => {
        $(#[$doc])*
        #[derive(duractor::Command)]
        #[command(reply = $reply)]
        $vis struct $name { $($fields)* }
        commands! { $($rest)* }
    };
    ($(#[$doc:meta])* $vis:vis struct $name:ident $(($($types:tt)*))? -> $reply:ty;
     $($rest:tt)*) => {
        $(#[$doc])*
        #[derive(duractor::Command)]
        #[command(reply = $reply)]
        $vis struct $name $(($($types)*))?;
        commands! { $($rest)* }
    };
}
pub(crate) use commands;

/// Implements `Handle` with a closure that gets the state, the command and the context.
macro_rules! handler {
    ($entity:ty, $command:ty, $handle:expr) => {
        impl Handle<$command> for $entity {
            fn handle(
                &self,
                state: &<Self as EventSourced>::State,
                command: $command,
                cx: &Context,
            ) -> Effect<Self, <$command as Command>::Reply> {
                let handle: fn(
                    &<Self as EventSourced>::State,
                    $command,
                    &Context,
                ) -> Effect<Self, _> = $handle;
                handle(state, command, cx)
            }
        }
    };
}
pub(crate) use handler;
