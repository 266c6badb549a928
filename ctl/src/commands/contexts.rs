//! Contexts, which exist on this machine only.

use std::path::Path;

use serde::Serialize;
use vaylix_settings::{Context, Contexts};

use super::context_transfer;
use crate::contexts;
use crate::error::Error;
use crate::options::{ContextVerb, Global};
use crate::output::{Ui, print_status};
use crate::render::table::table;
use crate::render::{or_none, yes_or_no};
use crate::settings::{is_https, parse_endpoint};

/// The result of a change of a context.
#[derive(Serialize)]
struct Done<'a> {
    context: &'a str,
}

/// Changes the file at `path`. While that does not exist, the contexts are those of `in_force`.
pub(super) fn run(
    verb: &ContextVerb,
    options: &Global,
    path: &Path,
    in_force: &Path,
    ui: Ui,
) -> Result<(), Error> {
    let _lock = if matches!(verb, ContextVerb::List) { None } else { contexts::lock(path)? };
    let mut contexts = contexts::read(if path.exists() { path } else { in_force })?;
    let (name, message) = match verb {
        ContextVerb::List => return ui.show(&contexts, &contexts_table(&contexts)),
        ContextVerb::Use { name } => {
            contexts.named(name).map_err(Error::Usage)?;
            contexts.current = Some(name.clone());
            (name, format!("{name} is the current context"))
        }
        ContextVerb::Set { name } => {
            // With endpoints it is a new context: the login of another cluster must not stay.
            let base = match contexts.contexts.get(name) {
                Some(present) if options.endpoint.is_empty() => present.clone(),
                _ => Context::default(),
            };
            (name, save(&mut contexts, name, with_options(base, options)?))
        }
        ContextVerb::Import { name } => {
            let imported = context_transfer::import(name, path.parent().unwrap_or(Path::new(".")))?;
            // After a change of the authority, the same cluster is imported again.
            let shares_node =
                |present: &&Context| present.endpoints.iter().any(|known| imported.endpoints.contains(known));
            if let Some(other) = contexts.contexts.get(name).filter(|present| !shares_node(present)) {
                let endpoints = other.endpoints.join(",");
                print_status(&format!(
                    "warning: this replaces the context {name} ({endpoints}), including its credentials"
                ))?;
            }
            let present = contexts.contexts.get(name).filter(shares_node).cloned().unwrap_or_default();
            let Context { endpoints, ssl, tls_ca_cert, .. } = imported;
            let context = with_options(Context { endpoints, ssl, tls_ca_cert, ..present }, options)?;
            (name, save(&mut contexts, name, context))
        }
        ContextVerb::Export => unreachable!("an export needs a server"),
        ContextVerb::Remove { name } => {
            contexts.named(name).map_err(Error::Usage)?;
            contexts.contexts.remove(name);
            contexts.current.take_if(|current| current == name);
            (name, format!("context {name} is removed"))
        }
    };
    contexts::write(&contexts, path)?;
    ui.show(&Done { context: name }, &message)
}

/// Stores a context, and returns the message about that. The first one becomes the current one.
fn save(contexts: &mut Contexts, name: &str, context: Context) -> String {
    contexts.contexts.insert(name.to_owned(), context);
    if contexts.current.is_some() {
        return format!("context {name} is set");
    }
    contexts.current = Some(name.to_owned());
    format!("context {name} is set, and is the current one")
}

/// A context with the changes that the options name.
fn with_options(mut base: Context, options: &Global) -> Result<Context, Error> {
    if options.password.is_some() {
        let message =
            "a context cannot store a password; use --password-file to store the path to a password file";
        return Err(Error::usage(message));
    }
    if !options.endpoint.is_empty() {
        base.endpoints =
            options.endpoint.iter().map(|endpoint| parse_endpoint(endpoint)).collect::<Result<_, _>>()?;
    }
    if base.endpoints.is_empty() {
        return Err(Error::usage("a context requires --endpoint"));
    }
    if options.ssl == Some(false) {
        (base.tls_ca_cert, base.tls_cert, base.tls_key) = (None, None, None);
    }
    // A context may be used in other directories than the one where it was created.
    let absolute = |path: &Option<std::path::PathBuf>| path.as_ref().map(std::path::absolute).transpose();
    Ok(Context {
        endpoints: base.endpoints,
        user: options.user.clone().or(base.user),
        password_file: absolute(&options.password_file)?.or(base.password_file),
        ssl: options.ssl.unwrap_or(base.ssl) || options.endpoint.iter().any(|endpoint| is_https(endpoint)),
        tls_ca_cert: absolute(&options.tls_ca_cert)?.or(base.tls_ca_cert),
        tls_cert: absolute(&options.tls_cert)?.or(base.tls_cert),
        tls_key: absolute(&options.tls_key)?.or(base.tls_key),
        ..Context::default()
    })
}

fn contexts_table(contexts: &Contexts) -> String {
    let rows = contexts.contexts.iter().map(|(name, context)| {
        let star = if contexts.current.as_ref() == Some(name) { "*" } else { "" };
        let user = context.user.as_deref().unwrap_or_default();
        vec![
            star.to_owned(),
            name.clone(),
            context.endpoints.join(","),
            or_none(user),
            yes_or_no(context.ssl),
        ]
    });
    table(&["", "NAME", "ENDPOINTS", "USER", "TLS"], rows)
}
