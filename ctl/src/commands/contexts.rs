//! Contexts, which exist on this machine only.

use std::path::Path;

use serde::Serialize;
use vaylix_settings::{Context, Contexts};

use crate::contexts;
use crate::error::Error;
use crate::options::{ContextVerb, Global};
use crate::output::Ui;
use crate::render::table::table;
use crate::render::{or_none, yes_or_no};
use crate::settings::{is_https, parse_endpoint};

/// The result of a change of a context.
#[derive(Serialize)]
struct Done<'a> {
    context: &'a str,
}

pub(super) fn run(verb: &ContextVerb, options: &Global, path: &Path, ui: Ui) -> Result<(), Error> {
    let mut contexts = contexts::read(path)?;
    let (name, message) = match verb {
        ContextVerb::List => return ui.show(&contexts, &contexts_table(&contexts)),
        ContextVerb::Use { name } => {
            contexts.named(name).map_err(Error::Usage)?;
            contexts.current = Some(name.clone());
            (name, format!("{name} is the current context"))
        }
        ContextVerb::Set { name } => {
            contexts.contexts.insert(name.clone(), context_from(options)?);
            if contexts.current.is_some() {
                (name, format!("context {name} is set"))
            } else {
                contexts.current = Some(name.clone());
                (name, format!("context {name} is set, and is the current one"))
            }
        }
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

/// The context that results from the options.
fn context_from(options: &Global) -> Result<Context, Error> {
    if options.password.is_some() {
        let message = "a context stores no password, only the path of a password file: --password-file";
        return Err(Error::usage(message));
    }
    let endpoints: Vec<_> =
        options.endpoint.iter().map(|endpoint| parse_endpoint(endpoint)).collect::<Result<_, _>>()?;
    if endpoints.is_empty() {
        return Err(Error::usage("a context needs --endpoint"));
    }
    // A context may be used in other directories than the one where it was created.
    let absolute = |path: &Option<std::path::PathBuf>| path.as_ref().map(std::path::absolute).transpose();
    Ok(Context {
        endpoints,
        user: options.user.clone(),
        password_file: absolute(&options.password_file)?,
        ssl: options.ssl.unwrap_or(false) || options.endpoint.iter().any(|endpoint| is_https(endpoint)),
        tls_ca_cert: absolute(&options.tls_ca_cert)?,
        tls_cert: absolute(&options.tls_cert)?,
        tls_key: absolute(&options.tls_key)?,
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
