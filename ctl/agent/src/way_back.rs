// SPDX-License-Identifier: GPL-2.0
//! Has a peer connect back to this host's agent, as it does for relays, for a recall and to resolve a doubt.

use crate::agent::Agent;
use crate::peer;
use crate::plan::Plan;
use crate::policy::Allowance;
use crate::survey::Survey;
use pmig_core::obstacle::data::RECALL_REFUSED;
use pmig_core::obstacle::destination::HOME_UNREACHABLE;
use pmig_core::obstacle::source::FILE_VOLATILE;
use pmig_host::found::Found;
use pmig_image::homefs::HomefsImage;
use pmig_net::link::Link;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_net::transport::Transport;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::ObstacleReport;
use pmig_proto::Purpose;
use pmig_proto::Target;
use pmig_resources::data::resource::workload_among;
use pmig_switchover::Workloads;
use pmig_ties::tmp_archive;

/// Has the agent at `address` connect to `port` of this host. The inner error is the peer's.
pub fn probe(
    transport: &dyn Transport,
    address: &PeerAddress,
    port: u16,
) -> Result<Result<(), Failure>, Failure> {
    ask_for_call(
        peer::call(transport, address, Purpose::CallBack)?.as_mut(),
        port,
    )
}

fn ask_for_call(
    connection: &mut dyn Connection,
    port: u16,
) -> Result<Result<(), Failure>, Failure> {
    connection
        .set_read_timeout(Some(peer::REPLY_LIMIT))
        .map_err(system_error("the connection"))?;
    write_body(connection, &Answer(Ok(port)))?;
    Ok(read_body::<Answer<()>>(connection)?
        .0
        .map_err(Failure::sanitized))
}

/// Fails unless the destination of `plan` would obey a recall, and this host would take what it sends.
pub(crate) fn check(agent: &Agent, plan: &Plan) -> Result<(), Failure> {
    let address = plan.request.address()?;
    // The way back is then that of the next login.
    if address.is_by_ssh() {
        return Ok(());
    }
    let is_job =
        matches!(plan.request.target, Target::Process(_)) && plan.request.companions.is_empty();
    let mut connection = match peer::call(agent.transport.as_ref(), &address, Purpose::WayBack) {
        // A host that restricts this one to users still takes a visitor, whose admission checks the way home.
        Err(failure) if is_job && failure.code == FailureCode::Forbidden => return Ok(()),
        connection => connection?,
    };
    let peer = connection.identity();
    let refuse = |cause: String, hint: String| {
        let found = Found::new(&HOME_UNREACHABLE, &cause).report();
        let message = format!("{} could not send it back: {cause}", address.host);
        Err(Failure::not_movable(vec![ObstacleReport {
            message,
            hint,
            ..found
        }]))
    };
    // Only the job of a listed user could return.
    let users = agent.options.config.read()?.peer(&peer).users;
    if users.is_some_and(|users| users.is_empty() || !is_job) {
        return refuse(
            format!("this host restricts {peer} to users"),
            format!("remove `users` for {peer} from this host's pmig.toml"),
        );
    }
    ask_for_call(connection.as_mut(), agent.port())?.or_else(|failure| {
        let hint = format!(
            "let {} connect to TCP port {} of this host",
            address.host,
            agent.port()
        );
        refuse(failure.message, hint)
    })
}

/// Returns why this host would refuse the surveyed processes when it recalls them from the peer of `link`, and what they would
/// miss here by then.
pub(crate) fn obstacles(
    agent: &Agent,
    plan: &Plan,
    link: &Link,
    survey: &Survey,
) -> Result<Vec<ObstacleReport>, Failure> {
    if plan.request.home != HomeMode::Temporary || plan.user.is_some() || survey.is_odd {
        return Ok(Vec::new());
    }
    let workload = workload_among(&survey.records)
        .map_err(|error| Failure::new(FailureCode::ProtocolError, error.to_string()))?;
    let home = workload
        .iter()
        .find_map(|workload| workload.returns_to.as_ref());
    if home.is_some_and(|home| *home != agent.cluster.name()) {
        return Ok(Vec::new());
    }
    let peer = link.node().unwrap_or_else(|| link.peer());
    let policy = agent.options.config.read()?.peer(&peer);
    let excesses = Allowance::of_root(&policy).judge(&survey.records, survey.memory_bytes)?;
    let mut found = Vec::from_iter(excesses.iter().map(|excess| {
        let cause = format!("its limit for {peer} is exceeded: {}", excess.object);
        Found::new(&RECALL_REFUSED, cause)
    }));
    if let Some((workload, state)) = workload.zip(agent.machine.state_directory()) {
        let of_data = Workloads::new(state).check_return(&workload);
        found.extend(of_data.map_err(system_error("the way back of its data"))?);
    }
    let visitor = HomefsImage::among(&survey.records);
    if let Some(image) = visitor.filter(|image| image.view.is_some() && image.home.is_none()) {
        let lost =
            tmp_archive::unsaved(&image.user).map_err(system_error("its temporary files"))?;
        found.extend(lost.iter().map(|path| Found::at(&FILE_VOLATILE, path, "")));
    }
    Ok(found.iter().map(Found::report).collect())
}

/// Answers a [`check`] or a [`probe`].
pub(crate) fn call_back(agent: &Agent, connection: &mut dyn Connection) -> Result<(), Failure> {
    let home = PeerAddress {
        port: read_body::<Answer<u16>>(connection)?.0?,
        host: connection.peer(),
    };
    let called = peer::call(agent.transport.as_ref(), &home, Purpose::Status);
    Ok(write_body(connection, &Answer(called.map(drop)))?)
}
