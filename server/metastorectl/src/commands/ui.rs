//! The `ui` command: opens a member's web UI with this client's certificate and user.

use metastore_network::endpoint::usable_endpoints;
use metastore_ui_proxy::{Error, Options};

use super::{Command, Context, command};
use crate::failure::{ExitCode, Failure};
use crate::flags::{Kind, boolean_flag, flag};

pub(super) const COMMANDS: &[Command] = &[command(
    &["ui"],
    "[options]",
    "Open a member's web UI through a local proxy, until interrupted",
    &[
        flag(
            "port",
            Kind::Unsigned,
            "0",
            "Port of the proxy on 127.0.0.1. 0 picks a free port",
        ),
        boolean_flag("no-browser", "Only print the URL"),
    ],
    |context| Box::pin(ui(context)),
)];

async fn ui(context: Context) -> Result<(), Failure> {
    if context.argument_count() > 0 {
        return Err(Failure::bad_args(
            "ui takes no arguments; choose a member with --endpoints",
        ));
    }
    let port = u16::try_from(context.arguments.number("port"))
        .map_err(|_| Failure::bad_args("--port must be between 0 and 65535"))?;
    let options = Options {
        port,
        opens_browser: !context.arguments.boolean("no-browser"),
    };

    let dial = context.options.dial_options()?;
    let endpoints = usable_endpoints(&context.options.endpoints);
    let result = metastore_ui_proxy::run(&endpoints, dial, options).await;
    result.map_err(|error| match error {
        Error::Dial(_) => Failure::bad_args(error),
        Error::Login(_) => Failure::new(ExitCode::BadConnection, error),
        _ => Failure::error(error),
    })
}
