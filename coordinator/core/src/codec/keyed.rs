//! Encodes and decodes keyed transactions, which their callers identify by a key of their own.

use super::{
    DecodeError, Reader, Writer, get_mode, get_process, get_request, get_step, get_xid, put_mode,
    put_request, put_step, put_xid,
};
use crate::keyed::{AddBranch, AmendKeyed, BeginKeyed, CalledBranch, Keyed};

impl BeginKeyed {
    pub(super) fn put(w: &mut Writer, begin: &Self) {
        w.fixed(begin.process.0);
        put_xid(w, begin.xid);
        w.str(&begin.name);
        w.varint(begin.timeout_ms);
        Keyed::put(w, &begin.keyed);
        w.list(&begin.branches, CalledBranch::put);
        w.option(begin.plan.as_ref(), |w, steps| w.list(steps, put_step));
    }

    pub(super) fn get(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            process: get_process(r)?,
            xid: get_xid(r)?,
            name: r.str()?.into(),
            timeout_ms: r.varint()?,
            keyed: Keyed::get(r)?,
            branches: r.list(CalledBranch::get)?,
            plan: r.option(|r| r.list(get_step))?,
        })
    }
}

impl AddBranch {
    pub(super) fn put(w: &mut Writer, add: &Self) {
        put_xid(w, add.xid);
        put_request(w, add.request);
        CalledBranch::put(w, &add.branch);
    }

    pub(super) fn get(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            xid: get_xid(r)?,
            request: get_request(r)?,
            branch: CalledBranch::get(r)?,
        })
    }
}

impl AmendKeyed {
    pub(super) fn put(w: &mut Writer, amend: &Self) {
        put_xid(w, amend.xid);
        w.bytes(&amend.options);
        w.bool(amend.in_turn);
    }

    pub(super) fn get(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            xid: get_xid(r)?,
            options: r.bytes()?.into(),
            in_turn: r.bool()?,
        })
    }
}

impl Keyed {
    pub(crate) fn put(w: &mut Writer, keyed: &Self) {
        w.str(&keyed.key);
        w.fixed(keyed.content);
        w.bytes(&keyed.options);
        w.bool(keyed.in_turn);
    }

    pub(crate) fn get(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            key: r.str()?.into(),
            content: r.fixed()?,
            options: r.bytes()?.into(),
            in_turn: r.bool()?,
        })
    }
}

impl CalledBranch {
    fn put(w: &mut Writer, branch: &Self) {
        w.str(&branch.resource);
        put_mode(w, branch.mode);
        w.bytes(&branch.payload);
    }

    fn get(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            resource: r.shared_str()?,
            mode: get_mode(r)?,
            payload: r.bytes()?.into(),
        })
    }
}
