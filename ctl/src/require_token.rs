//! `require-token`: makes the nodes require the token from each other, or lifts that requirement.

use clap::Args;
use http::Method;
use openraft_node::TokenAnswer;
use openraft_node::api::REQUIRE_TOKEN_PATH;

use crate::client::Repeat;
use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::OutputOptions;

/// Require the token on connections between nodes.
///
/// A node without the token can then neither join nor start as a member. All members must be reachable and
/// send the same token. A cluster bootstrapped with a token already requires it. See docs/security.md for the
/// steps.
#[derive(Args, Debug)]
pub(crate) struct RequireTokenOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// Stop requiring the token between nodes. Clients still need it.
    #[arg(long)]
    off: bool,
}

pub(crate) async fn require_token(options: RequireTokenOptions) -> Result<(), Failure> {
    let call = Call::new(if options.off { Method::DELETE } else { Method::POST }, REQUIRE_TOKEN_PATH);
    let answered = options.cluster.client()?.call(&call, Repeat::Freely).await;
    let answered = answered.map_err(|error| error.of_an_earlier_release("require the token"))?;
    let answer: TokenAnswer = answered.json("the setting was committed")?;
    let what = if answer.required { "require" } else { "do not require" };
    options.output.show(&answer, format!("ok, the nodes {what} the token from each other\n"))
}
