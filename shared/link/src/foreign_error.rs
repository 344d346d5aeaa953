//! Lets an annotated function return the error type of a crate that the client does not depend on.

/// An error type of another crate that can hold an error of the client. `Marker` is a type of the
/// implementing crate, which Rust's orphan rule requires.
pub trait ForeignError<Marker> {
    /// Wraps the client's error.
    fn convert_error(error: Box<dyn std::error::Error + Send + Sync>) -> Self;
}
