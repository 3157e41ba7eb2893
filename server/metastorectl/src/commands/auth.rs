//! The `auth`, `user` and `role` commands.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use metastore_proto::authpb::{Permission, UserAddOptions, permission};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb as pb;

use super::{Command, Context, command};
use crate::failure::Failure;
use crate::flags::{FlagSpec, Kind, boolean_flag, flag, text, text_flag};
use crate::keys;
use crate::terminal::{print_line, prompt_new_password, read_word, write_stdout};

const PREFIX_FLAG: FlagSpec = boolean_flag("prefix", "Apply to all keys with the prefix <key>");
const FROM_KEY_FLAG: FlagSpec = boolean_flag(
    "from-key",
    "Apply to all keys greater than or equal to <key>",
);
const INTERACTIVE_FLAG: FlagSpec = flag(
    "interactive",
    Kind::Boolean,
    "true",
    "Prompt for the password. If false, read it from stdin",
);

pub(super) const COMMANDS: &[Command] = &[
    command(
        &["auth", "enable"],
        "",
        "Enable authentication",
        &[],
        |context| Box::pin(enable(context)),
    ),
    command(
        &["auth", "disable"],
        "",
        "Disable authentication",
        &[],
        |context| Box::pin(disable(context)),
    ),
    command(
        &["auth", "status"],
        "",
        "Show whether authentication is enabled",
        &[],
        |context| Box::pin(status(context)),
    ),
    command(
        &["user", "add"],
        "<user name or user:password> [options]",
        "Add a user",
        &[
            INTERACTIVE_FLAG,
            text_flag(
                "new-user-password",
                "Password of the new user; other users of this machine can see it in the process list",
            ),
            boolean_flag(
                "no-password",
                "Add a user without a password, who authenticates with a certificate's common name",
            ),
        ],
        |context| Box::pin(user_add(context)),
    ),
    command(
        &["user", "delete"],
        "<user name>",
        "Delete a user",
        &[],
        |context| Box::pin(user_delete(context)),
    ),
    command(
        &["user", "get"],
        "<user name> [options]",
        "Show the roles of a user",
        &[boolean_flag(
            "detail",
            "Also show the permissions of these roles",
        )],
        |context| Box::pin(user_get(context)),
    ),
    command(&["user", "list"], "", "List the users", &[], |context| {
        Box::pin(user_list(context))
    }),
    command(
        &["user", "passwd"],
        "<user name> [options]",
        "Change a password",
        &[INTERACTIVE_FLAG],
        |context| Box::pin(user_password(context)),
    ),
    command(
        &["user", "grant-role"],
        "<user name> <role name>",
        "Grant a role to a user",
        &[],
        |context| Box::pin(user_grant_role(context)),
    ),
    command(
        &["user", "revoke-role"],
        "<user name> <role name>",
        "Revoke a role from a user",
        &[],
        |context| Box::pin(user_revoke_role(context)),
    ),
    command(
        &["role", "add"],
        "<role name>",
        "Add a role, without permissions",
        &[],
        |context| Box::pin(role_add(context)),
    ),
    command(
        &["role", "delete"],
        "<role name>",
        "Delete a role, and revoke it from its users",
        &[],
        |context| Box::pin(role_delete(context)),
    ),
    command(
        &["role", "get"],
        "<role name>",
        "Show the permissions of a role",
        &[],
        |context| Box::pin(role_get(context)),
    ),
    command(&["role", "list"], "", "List the roles", &[], |context| {
        Box::pin(role_list(context))
    }),
    command(
        &["role", "grant-permission"],
        "[options] <role name> <permission type> <key> [endkey]",
        "Grant a role access to keys: <permission type> is read, write or readwrite",
        &[PREFIX_FLAG, FROM_KEY_FLAG],
        |context| Box::pin(role_grant_permission(context)),
    ),
    command(
        &["role", "revoke-permission"],
        "<role name> <key> [endkey]",
        "Revoke a permission. The range must match the one that was granted",
        &[PREFIX_FLAG, FROM_KEY_FLAG],
        |context| Box::pin(role_revoke_permission(context)),
    ),
];

fn exact_args<'a, const N: usize>(
    context: &'a Context,
    usage_error: &str,
) -> Result<[&'a str; N], Failure> {
    let arguments = context.arguments.positional.iter();
    let texts: Vec<_> = arguments
        .map(|argument| text(argument))
        .collect::<Result<_, _>>()?;
    texts.try_into().map_err(|_| Failure::bad_args(usage_error))
}

async fn enable(context: Context) -> Result<(), Failure> {
    exact_args::<0>(&context, "auth enable takes no arguments")?;
    const ROOT: &str = "root";
    let client = context.client().await?;
    loop {
        let response = client
            .with_timeout(client.auth().auth_enable(pb::AuthEnableRequest {}))
            .await;
        match response {
            Ok(_) => break,
            Err(failure) if failure.is(EtcdError::RootRoleNotExist) => {
                let request = pb::AuthRoleAddRequest { name: ROOT.into() };
                client.with_timeout(client.auth().role_add(request)).await?;
                let request = pb::AuthUserGrantRoleRequest {
                    user: ROOT.into(),
                    role: ROOT.into(),
                };
                client
                    .with_timeout(client.auth().user_grant_role(request))
                    .await?;
            }
            Err(failure) => return Err(failure),
        }
    }
    print_line("Authentication Enabled");
    Ok(())
}

async fn disable(context: Context) -> Result<(), Failure> {
    exact_args::<0>(&context, "auth disable takes no arguments")?;
    let client = context.client().await?;
    client
        .with_timeout(client.auth().auth_disable(pb::AuthDisableRequest {}))
        .await?;
    print_line("Authentication Disabled");
    Ok(())
}

async fn status(context: Context) -> Result<(), Failure> {
    exact_args::<0>(&context, "auth status takes no arguments")?;
    let client = context.client().await?;
    let response = client
        .with_timeout(client.auth().auth_status(pb::AuthStatusRequest {}))
        .await?;
    context.printer.auth_status(&response)
}

async fn new_password(user: &str, interactive: bool) -> Result<String, Failure> {
    let user = user.to_owned();
    tokio::task::spawn_blocking(move || {
        if interactive {
            prompt_new_password(&user)
        } else {
            read_word()
        }
    })
    .await
    .map_err(Failure::error)?
}

async fn user_add(context: Context) -> Result<(), Failure> {
    let [argument] = exact_args(
        &context,
        "user add needs one argument: the name, or name:password",
    )?;

    let no_password = context.arguments.boolean("no-password");
    let flag_password = context.arguments.text("new-user-password");
    let interactive = context.arguments.boolean("interactive");
    let (name, password) = if no_password {
        (argument, String::new())
    } else if !flag_password.is_empty() {
        (argument, flag_password.to_owned())
    } else {
        match argument.split_once(':') {
            Some(("", _)) => {
                return Err(Failure::bad_args("empty user name is not allowed"));
            }
            Some((name, password)) => (name, password.to_owned()),
            None => (argument, new_password(argument, interactive).await?),
        }
    };

    let client = context.waiting_client().await?;
    let request = pb::AuthUserAddRequest {
        name: name.into(),
        password,
        options: Some(UserAddOptions { no_password }),
        ..Default::default()
    };
    let response = client.auth().user_add(request).await?.into_inner();
    context
        .printer
        .summary(format!("User {name} created"), response.header, &response)
}

async fn user_delete(context: Context) -> Result<(), Failure> {
    let [name] = exact_args(&context, "user delete needs one argument: the name")?;
    let client = context.waiting_client().await?;
    let request = pb::AuthUserDeleteRequest { name: name.into() };
    let response = client.auth().user_delete(request).await?.into_inner();
    context
        .printer
        .summary(format!("User {name} deleted"), response.header, &response)
}

async fn user_get(context: Context) -> Result<(), Failure> {
    let [name] = exact_args(&context, "user get needs one argument: the name")?;
    let client = context.waiting_client().await?;
    let request = pb::AuthUserGetRequest { name: name.into() };
    let response = client.auth().user_get(request).await?.into_inner();
    if !context.arguments.boolean("detail") {
        return context.printer.user(name, &response);
    }
    print_line(format!("User: {name}"));
    for role in response.roles {
        write_stdout(b"\n");
        let request = pb::AuthRoleGetRequest { role: role.clone() };
        let response = client.auth().role_get(request).await?.into_inner();
        context.printer.role(&role, &response)?;
    }
    Ok(())
}

async fn user_list(context: Context) -> Result<(), Failure> {
    exact_args::<0>(&context, "user list takes no arguments")?;
    let client = context.waiting_client().await?;
    let response = client
        .auth()
        .user_list(pb::AuthUserListRequest {})
        .await?
        .into_inner();
    context.printer.names(
        "users",
        &response.users,
        response.header.as_ref(),
        &response,
    )
}

async fn user_password(context: Context) -> Result<(), Failure> {
    let [name] = exact_args(&context, "user passwd needs one argument: the name")?;
    let password = new_password(name, context.arguments.boolean("interactive")).await?;
    let client = context.waiting_client().await?;
    let request = pb::AuthUserChangePasswordRequest {
        name: name.into(),
        password,
        ..Default::default()
    };
    let response = client
        .auth()
        .user_change_password(request)
        .await?
        .into_inner();
    context
        .printer
        .summary("Password updated", response.header, &response)
}

async fn user_grant_role(context: Context) -> Result<(), Failure> {
    let [user, role] = exact_args(
        &context,
        "user grant-role needs two arguments: user and role",
    )?;
    let client = context.waiting_client().await?;
    let request = pb::AuthUserGrantRoleRequest {
        user: user.into(),
        role: role.into(),
    };
    let response = client.auth().user_grant_role(request).await?.into_inner();
    context.printer.summary(
        format!("Role {role} is granted to user {user}"),
        response.header,
        &response,
    )
}

async fn user_revoke_role(context: Context) -> Result<(), Failure> {
    let [user, role] = exact_args(
        &context,
        "user revoke-role needs two arguments: user and role",
    )?;
    let client = context.waiting_client().await?;
    let request = pb::AuthUserRevokeRoleRequest {
        name: user.into(),
        role: role.into(),
    };
    let response = client.auth().user_revoke_role(request).await?.into_inner();
    context.printer.summary(
        format!("Role {role} is revoked from user {user}"),
        response.header,
        &response,
    )
}

async fn role_add(context: Context) -> Result<(), Failure> {
    let [name] = exact_args(&context, "role add needs one argument: the name")?;
    let client = context.waiting_client().await?;
    let request = pb::AuthRoleAddRequest { name: name.into() };
    let response = client.auth().role_add(request).await?.into_inner();
    context
        .printer
        .summary(format!("Role {name} created"), response.header, &response)
}

async fn role_delete(context: Context) -> Result<(), Failure> {
    let [name] = exact_args(&context, "role delete needs one argument: the name")?;
    let client = context.waiting_client().await?;
    let request = pb::AuthRoleDeleteRequest { role: name.into() };
    let response = client.auth().role_delete(request).await?.into_inner();
    context
        .printer
        .summary(format!("Role {name} deleted"), response.header, &response)
}

async fn role_get(context: Context) -> Result<(), Failure> {
    let [name] = exact_args(&context, "role get needs one argument: the name")?;
    let client = context.waiting_client().await?;
    let request = pb::AuthRoleGetRequest { role: name.into() };
    let response = client.auth().role_get(request).await?.into_inner();
    context.printer.role(name, &response)
}

async fn role_list(context: Context) -> Result<(), Failure> {
    exact_args::<0>(&context, "role list takes no arguments")?;
    let client = context.waiting_client().await?;
    let response = client
        .auth()
        .role_list(pb::AuthRoleListRequest {})
        .await?
        .into_inner();
    context.printer.names(
        "roles",
        &response.roles,
        response.header.as_ref(),
        &response,
    )
}

async fn role_grant_permission(context: Context) -> Result<(), Failure> {
    let [name, kind, start, rest @ ..] = context.arguments.positional.as_slice() else {
        return Err(Failure::bad_args(
            "usage: role grant-permission [options] <role name> <permission type> <key> [endkey]",
        ));
    };
    let name = text(name)?;
    let kind = kind.to_string_lossy();
    let perm_type = permission::Type::from_str_name(&kind.to_uppercase())
        .ok_or_else(|| Failure::bad_args(format!("invalid permission type: {kind}")))?;
    let (key, range_end) = permission_range(&context, start.as_bytes(), rest.first())?;
    let client = context.waiting_client().await?;
    let request = pb::AuthRoleGrantPermissionRequest {
        name: name.into(),
        perm: Some(Permission {
            perm_type: perm_type as i32,
            key,
            range_end,
        }),
    };
    let response = client
        .auth()
        .role_grant_permission(request)
        .await?
        .into_inner();
    context
        .printer
        .summary(format!("Role {name} updated"), response.header, &response)
}

async fn role_revoke_permission(context: Context) -> Result<(), Failure> {
    let [name, start, rest @ ..] = context.arguments.positional.as_slice() else {
        return Err(Failure::bad_args(
            "usage: role revoke-permission <role name> <key> [endkey]",
        ));
    };
    let name = text(name)?;
    let (key, range_end) = permission_range(&context, start.as_bytes(), rest.first())?;
    let client = context.waiting_client().await?;
    let request = pb::AuthRoleRevokePermissionRequest {
        role: name.into(),
        key,
        range_end: range_end.clone(),
    };
    let response = client
        .auth()
        .role_revoke_permission(request)
        .await?
        .into_inner();
    let start = start.as_bytes();
    let scope = match &*range_end {
        b"" => [b"key ", start].concat(),
        b"\0" => [b"range [", start, b", <open ended>"].concat(),
        end => [b"range [", start, b", ", end, b")"].concat(),
    };
    let suffix = format!(" is revoked from role {name}");
    let summary = [b"Permission of ", &*scope, suffix.as_bytes()].concat();
    context.printer.summary(summary, response.header, &response)
}

/// Returns the key and range end of a permission.
fn permission_range(
    context: &Context,
    key: &[u8],
    end: Option<&OsString>,
) -> Result<(Bytes, Bytes), Failure> {
    let prefix = context.arguments.boolean("prefix");
    let from_key = context.arguments.boolean("from-key");
    if prefix && from_key {
        return Err(Failure::bad_args(
            "--prefix and --from-key are mutually exclusive",
        ));
    }
    if key.is_empty() {
        // An empty key becomes "\0", the smallest key. A range end of "\0" means no upper bound.
        let end: &[u8] = if prefix || from_key { b"\0" } else { b"" };
        return Ok((Bytes::from_static(b"\0"), Bytes::from_static(end)));
    }
    if end.is_some() && (prefix || from_key) {
        let name = if prefix { "prefix" } else { "from-key" };
        return Err(Failure::bad_args(format!(
            "--{name} takes one key and no range end"
        )));
    }
    Ok(keys::range(key, end, prefix, from_key))
}
