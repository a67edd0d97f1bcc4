//! A text that must not be shown, such as a password or a key.

use std::fmt;

/// It has no `Display`, and `Debug` shows nothing of it. So it reaches a message, a log line or a view only through code
/// that names its field.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}
