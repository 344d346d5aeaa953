//! Follows the server's response to one command, to find its end and the session's status.

use bytes::Bytes;

use super::{
    Malformed, answer, command,
    packet::{self, FULL_FRAME, Fields, HEADER_BYTES},
    status,
};

/// How much of a packet is needed to classify it: the longest OK packet up to its warnings.
const HEAD_BYTES: usize = 23;

/// What the server answers a command with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Nothing.
    Nothing,
    /// One packet.
    One,
    /// Any number of OK packets and result sets.
    Results,
    /// The same, or only column definitions if the server opens a cursor.
    Cursor,
    /// A statement's id, and the definitions of its parameters and columns.
    Prepared,
    /// Packets up to an EOF packet.
    Rows,
}

impl Shape {
    /// `None` for a command that the proxy cannot follow, such as those of replication.
    #[must_use]
    pub fn of(request: &[u8]) -> Option<Self> {
        use command::*;

        Some(match *request.first()? {
            STMT_EXECUTE if request.get(5).is_some_and(|flags| flags & 1 == 1) => Self::Cursor,
            QUERY | STMT_EXECUTE | PROCESS_INFO => Self::Results,
            STMT_PREPARE => Self::Prepared,
            STMT_FETCH | FIELD_LIST => Self::Rows,
            STMT_CLOSE | STMT_SEND_LONG_DATA | QUIT => Self::Nothing,
            INIT_DB | REFRESH | SHUTDOWN | STATISTICS | PROCESS_KILL | DEBUG | PING
            | STMT_RESET | SET_OPTION | RESET_CONNECTION => Self::One,
            _ => return None,
        })
    }
}

/// The role of a packet in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The result of a statement without rows.
    Ok,
    /// An error, which ends the response.
    Error,
    /// The definition of a column or a parameter.
    Column,
    /// A row.
    Row,
    /// The EOF packet after the last row.
    End,
    /// Any other packet.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    First,
    /// So many more definitions of columns, and then rows.
    Columns(u64),
    Rows,
    /// So many more definitions of a statement's parameters, and then of its columns.
    Definitions(u16, u16),
    Nothing,
}

/// The state of one response.
#[derive(Clone, Debug)]
pub struct Response {
    shape: Shape,
    deprecates_eof: bool,
    next: Next,
    /// The latest packet has ended a list of definitions, and no EOF packet follows.
    omits_eof: bool,
    /// The bytes of the current frame that [`scan`](Self::scan) has not seen yet.
    unseen: usize,
    /// The next frame continues a packet.
    continues: bool,
    /// The server waits for the file of a LOAD DATA LOCAL. Clear it once the file is sent.
    pub awaits_file: bool,
    /// The status after the latest result.
    pub status: Option<u16>,
    /// The number of warnings of the latest result.
    pub warnings: u16,
    /// The number of the error that has ended the response.
    pub error: Option<u16>,
    /// A prepared statement's id and its number of parameters.
    pub prepared: Option<(u32, u16)>,
}

impl Response {
    /// Starts to follow a response. `deprecates_eof` is the session's capability.
    #[must_use]
    pub fn new(shape: Shape, deprecates_eof: bool) -> Self {
        Self {
            shape,
            deprecates_eof,
            omits_eof: false,
            next: match shape {
                Shape::Nothing => Next::Nothing,
                Shape::Rows => Next::Rows,
                Shape::One | Shape::Results | Shape::Cursor | Shape::Prepared => Next::First,
            },
            unseen: 0,
            continues: false,
            awaits_file: false,
            status: None,
            warnings: 0,
            error: None,
            prepared: None,
        }
    }

    /// Whether the whole response has been seen.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.next == Next::Nothing && self.unseen == 0 && !self.continues
    }

    /// Whether the server has announced a further result that has not begun yet.
    #[must_use]
    pub fn is_between_results(&self) -> bool {
        self.next == Next::First && self.status.is_some()
    }

    /// Follows the bytes at the start of `input`, and returns how many can be passed on. Their
    /// frames are renumbered from `sequence`, and each result gets the status flags `added`.
    ///
    /// # Errors
    /// If the bytes are no such response.
    pub fn scan(
        &mut self,
        input: &mut [u8],
        sequence: &mut u8,
        added: u16,
    ) -> Result<usize, Malformed> {
        let mut seen = 0;
        loop {
            let skipped = self.unseen.min(input.len() - seen);
            (self.unseen, seen) = (self.unseen - skipped, seen + skipped);
            let frame = &mut input[seen..];
            let is_over = self.is_done() || self.awaits_file;
            let Some(length) = packet::length(frame).filter(|_| !is_over) else {
                return Ok(seen);
            };
            let Some(head) = frame.get_mut(HEADER_BYTES..HEADER_BYTES + length.min(HEAD_BYTES))
            else {
                return Ok(seen);
            };
            if !self.continues && matches!(self.follow(head, length)?, Part::Ok | Part::End) {
                let at = status_offset(head, self.deprecates_eof)?;
                head[at] |= added.to_le_bytes()[0];
                head[at + 1] |= added.to_le_bytes()[1];
            }
            frame[3] = *sequence;
            *sequence = sequence.wrapping_add(1);
            (self.unseen, self.continues) = (HEADER_BYTES + length, length == FULL_FRAME);
        }
    }

    /// Looks ahead for the first packet in `input` that is a row, or ends a result.
    #[must_use]
    pub fn first_outcome(&self, mut input: &[u8]) -> Option<Part> {
        let mut response = self.clone();
        loop {
            let length = packet::length(input)?;
            let head = input.get(HEADER_BYTES..HEADER_BYTES + length.min(HEAD_BYTES))?;
            match response.follow(head, length).unwrap_or(Part::Error) {
                Part::Column | Part::Other => input = input.get(HEADER_BYTES + length..)?,
                outcome => return Some(outcome),
            }
        }
    }

    /// Whether [`scan`](Self::scan) has passed on the whole request for a file.
    #[must_use]
    pub fn is_file_due(&self) -> bool {
        self.awaits_file && self.unseen == 0
    }

    /// Follows one packet, of which the first frame is enough.
    ///
    /// # Errors
    /// If it cannot come next.
    pub fn advance(&mut self, packet: &[u8]) -> Result<Part, Malformed> {
        self.follow(packet, packet.len())
    }

    /// Adds the packet that was just followed to `parts`, as it is without `DEPRECATE_EOF`. The agent
    /// and [`Correction`](answer::Correction) read only that form.
    pub fn keep(&self, part: Part, packet: Bytes, parts: &mut Vec<(Part, Bytes)>) {
        let eof = || answer::eof(self.status.unwrap_or(0), self.warnings).into();
        parts.push((part, if part == Part::End { eof() } else { packet }));
        if self.omits_eof {
            parts.push((Part::Other, eof()));
        }
    }

    /// `packet` is the start of a packet of this `length`.
    fn follow(&mut self, packet: &[u8], length: usize) -> Result<Part, Malformed> {
        let mut fields = Fields(packet);
        let first = fields.bytes(1)?[0];
        // A row can begin with the same byte, but then fills a whole frame.
        let is_eof = first == 0xfe && length < FULL_FRAME;
        let (part, next) = match (self.next, self.shape, first) {
            (Next::Nothing, ..) => return Err(Malformed),
            (_, _, 0xff) => {
                (self.error, self.status) = (Some(fields.u16()?), None);
                (Part::Error, Next::Nothing)
            }
            (Next::First, Shape::Prepared, 0) => {
                let (id, columns, parameters) = (fields.u32()?, fields.u16()?, fields.u16()?);
                self.prepared = Some((id, parameters));
                (Part::Other, definitions(parameters, columns))
            }
            (Next::First, _, 0) => (Part::Ok, self.end_result(packet)?),
            (Next::First | Next::Rows, ..) if is_eof => (Part::End, self.end_result(packet)?),
            (Next::First, Shape::One, _) => (Part::Other, Next::Nothing),
            (Next::First, _, 0xfb) => {
                self.awaits_file = true;
                (Part::Other, Next::First)
            }
            (Next::First, ..) => (Part::Other, Next::Columns(Fields(packet).number()?)),
            (Next::Columns(0) | Next::Definitions(0, _), ..) if !is_eof => return Err(Malformed),
            (Next::Columns(0), shape, _) => {
                let flags = Fields(&packet[status_offset(packet, false)?..]).u16()?;
                if shape == Shape::Cursor && flags & status::CURSOR_EXISTS != 0 {
                    (Part::End, self.end_result(packet)?)
                } else {
                    (Part::Other, Next::Rows)
                }
            }
            (Next::Definitions(0, columns), ..) => (Part::Other, definitions(columns, 0)),
            (Next::Columns(left), ..) => (Part::Column, Next::Columns(left - 1)),
            (Next::Definitions(left, then), ..) => {
                (Part::Column, Next::Definitions(left - 1, then))
            }
            (Next::Rows, ..) => (Part::Row, Next::Rows),
        };
        self.next = match next {
            Next::Columns(0) if self.deprecates_eof => Next::Rows,
            Next::Definitions(0, columns) if self.deprecates_eof => definitions(columns, 0),
            next => next,
        };
        self.omits_eof = self.next != next;
        Ok(part)
    }

    fn end_result(&mut self, packet: &[u8]) -> Result<Next, Malformed> {
        let mut fields = Fields(&packet[status_offset(packet, self.deprecates_eof)?..]);
        let flags = fields.u16()?;
        self.status = Some(flags);
        self.warnings = if packet[0] == 0xfe && !self.deprecates_eof {
            Fields(&packet[1..]).u16()?
        } else {
            fields.u16()?
        };
        let has_results = matches!(self.shape, Shape::Results | Shape::Cursor);
        Ok(if has_results && flags & status::MORE_RESULTS != 0 {
            Next::First
        } else {
            Next::Nothing
        })
    }
}

/// An empty list has no EOF packet either.
fn definitions(first: u16, second: u16) -> Next {
    match (first, second) {
        (0, 0) => Next::Nothing,
        (0, _) => Next::Definitions(second, 0),
        _ => Next::Definitions(first, second),
    }
}

/// The position of the status flags in an OK or EOF packet.
pub(super) fn status_offset(packet: &[u8], deprecates_eof: bool) -> Result<usize, Malformed> {
    let mut fields = Fields(packet);
    if fields.bytes(1)? == [0xfe] && !deprecates_eof {
        fields.u16()?;
    } else {
        fields.number()?;
        fields.number()?;
    }
    fields.u16()?;
    Ok(packet.len() - fields.0.len() - 2)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    fn framed(packets: &[&[u8]], mut sequence: u8) -> BytesMut {
        let mut output = BytesMut::new();
        for payload in packets {
            packet::write(&mut output, &mut sequence, payload);
        }
        output
    }

    #[test]
    fn response_that_arrives_in_any_pieces_is_renumbered_and_ends_at_its_last_byte() {
        let long_row = vec![40; 41];
        let response = |last: u8| -> Vec<Vec<u8>> {
            let eof = |flags: u8| vec![0xfe, 0, 0, flags, 0];
            let ok = vec![0, 1, 0, last, 0, 3, 0];
            let row = vec![0];
            vec![
                vec![1],
                b"def".to_vec(),
                eof(10),
                row,
                long_row.clone(),
                eof(10),
                ok,
            ]
        };
        let frame = |packets: Vec<Vec<u8>>, first| {
            framed(
                &packets.iter().map(Vec::as_slice).collect::<Vec<_>>(),
                first,
            )
        };
        let (sent, expected) = (frame(response(2), 1), frame(response(10), 9));
        for piece in 1..sent.len() {
            let (mut followed, mut sequence) = (Response::new(Shape::Results, false), 9);
            let (mut input, mut output) = (BytesMut::new(), Vec::new());
            for bytes in sent.chunks(piece) {
                assert!(!followed.is_done());
                input.extend_from_slice(bytes);
                let seen = followed.scan(&mut input, &mut sequence, status::MORE_RESULTS);
                output.extend(input.split_to(seen.expect("it is well formed")));
            }
            assert!(followed.is_done());
            assert_eq!((followed.status, followed.warnings), (Some(2), 3));
            assert_eq!(output, expected);
        }
    }

    #[test]
    fn frame_that_continues_a_row_is_not_taken_for_an_end() {
        let row = [&vec![0xfe; FULL_FRAME][..], &[0xfe, 0, 0, 2, 0]].concat();
        let mut input = framed(&[&row], 1);
        let mut followed = Response::new(Shape::Rows, true);
        assert_eq!(followed.scan(&mut input, &mut 1, 0), Ok(input.len()));
        assert!(!followed.is_done());
    }
}
