//! Checks that no claim can give a user the keys of another team, or those of Consul's clients.

use crate::file;
use crate::policy::{ParseError, error_at};
use crate::role::Pattern;
use crate::template::Template;
use std::collections::BTreeMap;
use toml::Spanned;

/// The maximum number of placeholders in all roles, and in all `[prefix]` entries.
pub(crate) const MAX_TEMPLATES: usize = 64;

/// Checks the templates in `own` against each other, and against the fixed patterns of all roles.
pub(crate) fn check_roles(roles: &BTreeMap<String, file::Role>) -> Result<(), ParseError> {
    let (mut templates, mut owned) = (Vec::<Template>::new(), Vec::new());
    for text in roles.values().flat_map(|role| &role.own) {
        let Some(template) = Template::parse(text.get_ref()).map_err(|error| error_at(text, error))? else {
            owned.push(text);
            continue;
        };
        if template.reaches_consul() {
            return Err(error_at(text, format!("a claim could fill `{template}` with a prefix of Consul's keys")));
        }
        if let Some(other) = templates.iter().find(|it| it.may_overlap(&template) && !it.has_same_teams(&template)) {
            return Err(error_at(text, format!("`{template}` and `{other}` could give two teams the same keys")));
        }
        if templates.len() == MAX_TEMPLATES {
            return Err(error_at(text, format!("the roles may have at most {MAX_TEMPLATES} placeholders")));
        }
        templates.push(template);
    }
    let check = |text: &Spanned<String>, is_owned: bool| {
        let pattern = Pattern::new(text.get_ref()).map_err(|error| error_at(text, error))?;
        let conflicts = |it: &&Template| it.reaches(&pattern) || (is_owned && it.is_within(&pattern));
        let Some(template) = templates.iter().find(conflicts) else { return Ok(()) };
        let hint = if is_owned { "" } else { ", or set `guest = true` if this role is meant to use that team's keys" };
        let problem = format!("a claim could fill `{template}` with keys of `{}`", pattern.text());
        Err(error_at(text, format!("{problem}; choose another prefix{hint}")))
    };
    owned.into_iter().try_for_each(|text| check(text, true))?;
    let mut used = roles.values().filter(|role| !role.guest).flat_map(|role| role.read.iter().chain(&role.write));
    used.try_for_each(|text| check(text, false))
}

/// The issuer whose claims fill each template.
#[derive(Debug, Default)]
pub(crate) struct Fillers(Vec<(Template, String)>);

impl Fillers {
    /// Records that a user entry with the JWTs of `issuer` has a role with `template`.
    pub(crate) fn add(&mut self, template: &Template, issuer: Option<&str>) -> Result<(), String> {
        let issuer = issuer.ok_or_else(|| format!("this role owns `{template}`, so the entry needs a `jwt`"))?;
        match self.0.iter().find(|(known, _)| known.has_same_teams(template)) {
            Some((_, other)) if other != issuer => {
                return Err(format!(
                    "the issuers `{other}` and `{issuer}` would both fill `{template}`; give each its own prefix"
                ));
            }
            Some(_) => {}
            None => self.0.push((template.clone(), issuer.to_owned())),
        }
        Ok(())
    }
}
