//! Resolves paths with redundant segments, such as `app//port`, which Consul redirects to their clean form.
//!
//! Keys with such names can exist, because transactions, native clients and release 0.2.0 store names literally.

use crate::layout;
use crate::routes::Call;
use http::Method;
use scatter_api::adapter::malformed;
use scatter_auth::{Authorized, Permission};
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use scatter_service::Problem;

/// The key or prefix that a path stands for.
pub(crate) struct Resolved {
    pub(crate) name: String,
    /// The other spelling of a key, which an earlier or concurrent request for the same path may have chosen.
    pub(crate) rival: Option<Key>,
}

/// `..` is an ordinary segment, so that a name from an application's user cannot leave its folder.
fn is_redundant(segment: &str) -> bool {
    matches!(segment, "/" | "./")
}

pub(crate) fn clean(path: &str) -> String {
    path.split_inclusive('/').filter(|segment| !is_redundant(segment)).collect()
}

/// Returns the path up to and including its first redundant segment.
fn literal_folder(path: &str) -> Option<String> {
    let segments = || path.split_inclusive('/');
    Some(segments().take(segments().position(is_redundant)? + 1).collect())
}

/// One spelling of the key or prefix in a path.
struct Spelling {
    name: String,
    /// `None` for a prefix.
    key: Option<Key>,
    scan: Scan,
}

impl Spelling {
    fn new(name: String, is_prefix: bool) -> Result<Self, Problem> {
        let key = if is_prefix { None } else { Some(layout::key(&name)?) };
        let scan = key.as_ref().map_or_else(|| layout::prefix(&name), |key| Ok(Scan::key(key)))?;
        Ok(Self { name, key, scan })
    }

    fn permission(&self, method: &Method) -> Permission<'_> {
        match (&self.key, method == Method::GET) {
            (Some(key), true) => Permission::Read(key.bytes()),
            (Some(key), false) => Permission::Write(key.bytes()),
            (None, true) => Permission::List(self.scan.bounds().into()),
            (None, false) => Permission::WriteRange(self.scan.bounds().into()),
        }
    }
}

impl Call<'_> {
    /// Chooses between the literal and the clean spelling of `name`. The request is authorized afterwards.
    pub(crate) async fn resolve(&self, method: &Method, name: String) -> Result<Resolved, Problem> {
        let Some(folder) = literal_folder(&name) else { return Ok(Resolved { name, rival: None }) };
        let deletes_tree = method == Method::DELETE && self.query.has("recurse");
        let is_prefix = deletes_tree || (method == Method::GET && self.is_listing());
        let literal = Spelling::new(name, is_prefix)?;
        let cleaned = Spelling::new(clean(&literal.name), is_prefix).ok();
        let Some(cleaned) = cleaned.filter(|cleaned| self.caller.may(cleaned.permission(method))) else {
            return Ok(Resolved { name: literal.name, rival: None });
        };
        let (grant, _permit) =
            (self.caller.authorize(Permission::Public)?, self.caller.acquire_permit_for(self.is_urgent)?);
        let has_keys = |scan: Scan| Box::pin(self.has_keys(&grant, scan));
        let may_use_literal = self.caller.may(literal.permission(method));
        // A new key joins a literal folder that is in use, so that the listings of that folder stay complete.
        if may_use_literal
            && has_keys(layout::prefix(&folder)?).await?
            && (!has_keys(cleaned.scan.clone()).await? || has_keys(literal.scan.clone()).await?)
        {
            return Ok(Resolved { name: literal.name, rival: cleaned.key });
        }
        // An empty variable in `tenants/$name/` must not delete all tenants.
        if deletes_tree && literal.name.split_inclusive('/').next_back().is_some_and(is_redundant) {
            if has_keys(cleaned.scan).await? {
                return Err(malformed("the prefix ends with an empty or `.` segment; omit it to delete the folder"));
            }
            return Ok(Resolved { name: literal.name, rival: None });
        }
        Ok(Resolved { name: cleaned.name, rival: literal.key.filter(|_| may_use_literal) })
    }

    async fn has_keys(&self, grant: &Authorized<Permission<'_>>, mut scan: Scan) -> Result<bool, Problem> {
        loop {
            let page = self.page(grant, scan, 1, true).await?;
            match page.rest {
                Some(rest) if page.rows.is_empty() => scan = rest,
                _ => return Ok(!page.rows.is_empty()),
            }
        }
    }
}
