//! LeaveGroup handling, for members that leave and members that an administrator removes.

use std::rc::Rc;

use protocol::ErrorCode;

use super::{Action, ClassicGroup, MemberIdentity, Now};

/// A member listed in a LeaveGroup request.
#[derive(Debug, Clone)]
pub struct LeavingMember {
    /// May be empty if `instance_id` identifies the member.
    pub member_id: Rc<str>,
    pub instance_id: Option<Rc<str>>,
}

impl ClassicGroup {
    /// Removes the given members and returns an error code for each.
    pub fn leave(
        &mut self,
        now: Now,
        leaving: &[LeavingMember],
        out: &mut Vec<Action>,
    ) -> Vec<ErrorCode> {
        let mut any_removed = false;
        let mut codes = Vec::with_capacity(leaving.len());
        for member in leaving {
            let resolved = self.resolve_leaving_member(member);
            if let Ok(id) = &resolved {
                self.remove(id, ErrorCode::UnknownMemberId, out);
                any_removed = true;
            }
            codes.push(resolved.err().unwrap_or(ErrorCode::None));
        }
        if any_removed {
            self.on_members_removed(now, out);
        }
        codes
    }

    fn resolve_leaving_member(&self, member: &LeavingMember) -> Result<Rc<str>, ErrorCode> {
        if member.member_id.is_empty() {
            let known = member.instance_id.as_ref().and_then(|name| self.static_members.get(name));
            return known.cloned().ok_or(ErrorCode::UnknownMemberId);
        }
        if self.pending.contains_key(&member.member_id) {
            return Ok(Rc::clone(&member.member_id));
        }
        let claim = MemberIdentity {
            member_id: &member.member_id,
            instance_id: member.instance_id.as_deref(),
        };
        self.validate_member(claim).map(|()| Rc::clone(&member.member_id))
    }
}
