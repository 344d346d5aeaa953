//! Calls an arbitrary gRPC method with an already encoded message.

use bytes::{Buf as _, BufMut as _, Bytes};
use http::HeaderMap;
use tonic::{
    Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    metadata::MetadataMap,
    transport::Channel,
};
use tower::BoxError;

/// Makes a unary call and discards the response message. The outer error is a transport failure.
pub(crate) async fn call(
    channel: Channel,
    method: &str,
    headers: HeaderMap,
    message: Bytes,
) -> Result<Result<(), Status>, BoxError> {
    let (mut client, mut request) = (Grpc::new(channel), Request::new(message));
    *request.metadata_mut() = MetadataMap::from_headers(headers);
    client.ready().await?;
    match client.unary(request, method.parse()?, Raw).await {
        // A gRPC status with a source error comes from a broken connection and not from the
        // service, whatever its code.
        Err(status) if std::error::Error::source(&status).is_some() => Err(status.into()),
        answer => Ok(answer.map(drop)),
    }
}

struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        from.advance(from.remaining());
        Ok(Some(()))
    }
}
