//! Fuzzes the requests of DTM's SDKs.

use accede_dtm::{Global, Registration, Target, Verdict, wire};
use prost::Message as _;

/// Parses the input as a DTM request. Checks that each step of an accepted request comes after its
/// dependencies, and that DTM's SDKs would not mistake the response to a rejected request for a
/// success, a failed transaction or "ongoing".
///
/// # Panics
/// If either property is violated.
pub fn check_dtm(input: &[u8]) {
    let by_grpc = wire::Global::decode(input).ok().map(Global::from_grpc);
    let globals = [Global::from_json(input)]
        .into_iter()
        .chain(by_grpc)
        .map(|global| {
            for (at, step) in (0..).zip(global?.steps) {
                assert!(step.after.iter().all(|earlier| *earlier < at));
                Target::of(&step.branch.forward)?;
            }
            Ok(())
        });
    let by_grpc = wire::Registration::decode(input)
        .ok()
        .map(Registration::from_grpc);
    let registrations = [Registration::from_json(input)].into_iter().chain(by_grpc);
    for error in globals
        .chain(registrations.map(|read| read.map(drop)))
        .filter_map(Result::err)
    {
        let (status, body) = error.to_http();
        assert_eq!(
            Verdict::of_http(status, &body.to_string()),
            Verdict::Unknown
        );
    }
}
