//! The client's socket, and what the client has been told.

use bytes::{Buf as _, BytesMut};

use crate::{
    ErrorResponse, limits,
    postgres::{
        held::{Pipe, server::Parameters, settings::Settings},
        message::{self, Header, backend, frontend},
    },
};

pub(super) struct Client<L> {
    pub(super) pipe: Pipe<L>,
    /// How much of a statement that is too long has yet to be dropped from the input.
    refused_bytes: usize,
    /// The values that the client has been told with ParameterStatus.
    pub(super) parameters: Parameters,
    /// A command tag that the client gets only if the proxy's statements behind it succeed.
    withheld: Option<BytesMut>,
}

impl<L> Client<L> {
    pub(super) fn new(link: L) -> Self {
        Self {
            pipe: Pipe::new(link),
            refused_bytes: 0,
            parameters: Parameters::new(),
            withheld: None,
        }
    }

    /// Checks the header of the next message. If that is a statement beyond the limit, this starts to
    /// drop it from the input, and returns its tag.
    pub(super) fn skip_long_statement(
        &mut self,
        has_limit: bool,
    ) -> Result<Option<u8>, ErrorResponse> {
        let dropped = self.refused_bytes.min(self.pipe.input.len());
        self.pipe.input.advance(dropped);
        self.refused_bytes -= dropped;
        let Some(header) = Header::read(&self.pipe.input)? else {
            return Ok(None);
        };
        header.check_from_client()?;
        let is_text = matches!(header.tag, frontend::QUERY | frontend::PARSE);
        if is_text && has_limit && header.length > limits::MAX_STATEMENT_BYTES {
            self.refused_bytes = header.size();
            return Ok(Some(header.tag));
        }
        Ok(None)
    }

    /// Fails if the current message is a statement that is being dropped.
    pub(super) fn check_length(&self) -> Result<(), ErrorResponse> {
        match self.refused_bytes {
            0 => Ok(()),
            bytes => Err(limits::too_long(bytes)),
        }
    }

    /// Writes a message, after any command tag that was withheld.
    pub(super) fn tell(&mut self, tag: u8, body: &[u8]) {
        self.release_withheld();
        message::write(&mut self.pipe.output, tag, &[body]);
    }

    /// Like [`tell`](Self::tell), for whole messages.
    pub(super) fn tell_all(&mut self, messages: &[u8]) {
        self.release_withheld();
        self.pipe.output.extend_from_slice(messages);
    }

    /// Keeps a command tag back until the next message, which may be an error in its place.
    pub(super) fn withhold(&mut self, tag: BytesMut) {
        self.release_withheld();
        self.withheld = Some(tag);
    }

    pub(super) fn withheld(&self) -> Option<&[u8]> {
        self.withheld.as_deref()
    }

    pub(super) fn release_withheld(&mut self) {
        if let Some(body) = self.withheld.take() {
            message::write(&mut self.pipe.output, backend::COMMAND_COMPLETE, &[&body]);
        }
    }

    pub(super) fn discard_withheld(&mut self) {
        self.withheld = None;
    }

    /// Tells the client of the parameters that have changed. `newer` is present if the server that
    /// has `reported` them has yet to get the client's settings.
    pub(super) fn report_parameters(&mut self, reported: &Parameters, newer: Option<&Settings>) {
        if newer.is_none() && *reported == self.parameters {
            return;
        }
        for (name, reported) in reported {
            let key = String::from_utf8_lossy(name).to_ascii_lowercase();
            let changed = newer.and_then(|settings| settings.changed_value(&key));
            let value = changed.unwrap_or(reported);
            let told = self.parameters.insert(name.clone(), value.into());
            if told.as_deref() != Some(value) {
                let parts: [&[u8]; _] = [name, b"\0", value, b"\0"];
                message::write(&mut self.pipe.output, backend::PARAMETER_STATUS, &parts);
            }
        }
    }
}
