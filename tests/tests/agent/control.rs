//! Commands for a running agent from another process, and reports to the service manager.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, know_each_other, names};
use memberlist_tests::program::{Agent, KEY, TempDir, program};
use serde_json::Value;

/// Starts an agent that keeps its socket in this directory.
pub(crate) fn start(dir: &TempDir, name: &'static str, more: &[&str]) -> Agent {
    let mut command = Command::new(program());
    command.args(["--name", name, "--bind", &any_port(), "--preset", "local", "--json"]);
    command.args(more).env("XDG_RUNTIME_DIR", dir.file(""));
    Agent::spawn(name, command)
}

pub(crate) fn ask(dir: &TempDir, command: &[&str]) -> Output {
    let mut client = Command::new(program());
    client.args(command).env("XDG_RUNTIME_DIR", dir.file("")).stdin(Stdio::null());
    client.output().unwrap()
}

pub(crate) fn json(output: &Output) -> Value {
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn operators_can_talk_to_a_running_agent() {
    let dir = TempDir::new("control");
    // Agents of other tests may run, and use the directory of the system.
    let none = ask(&dir, &["members", "--agent", "nobody"]);
    assert_eq!(none.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&none.stderr).contains("no agent named nobody"));

    let mut a = start(&dir, "a", &["--label", "blue"]);
    let own = std::fs::read_dir(dir.file("memberlist-agent")).unwrap().next().unwrap().unwrap();
    assert_eq!(own.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let info = json(&ask(&dir, &["info", "--json"]));
    assert_eq!(
        (&info["event"], &info["name"], &info["label"]),
        (&"info".into(), &"a".into(), &"blue".into())
    );

    let mut events = Command::new(program());
    events.args(["events", "--json", "--agent", "a"]).env("XDG_RUNTIME_DIR", dir.file(""));
    let mut events = events.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(events.stdout.take().unwrap()).lines();

    let join = ["--label", "blue", "--join", &a.addr.clone()];
    let b = start(&dir, "b", &join);
    let joined: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
    assert_eq!((&joined["event"], &joined["name"]), (&"join".into(), &"b".into()));
    events.kill().unwrap();
    events.wait().unwrap();

    for (wrong, hint) in [("membrs", "`members`"), ("Members", "`members`")] {
        let refused = ask(&dir, &[wrong]);
        assert_eq!(refused.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&refused.stderr).contains(hint), "{refused:?}");
    }
    let long = "x".repeat(70_000);
    let cut = ask(&dir, &["send", "b", &long, "--agent", "a"]);
    assert!(String::from_utf8_lossy(&cut.stderr).contains("was skipped"), "{cut:?}");
    let quoted = ask(&dir, &["explain", "unknown command", "--agent", "a"]);
    assert!(String::from_utf8_lossy(&quoted.stderr).contains("no member is called"), "{quoted:?}");
    let unknown_flag = ask(&dir, &["members", "--agnt", "a"]);
    assert_eq!(unknown_flag.status.code(), Some(2));

    let several = String::from_utf8(ask(&dir, &["members"]).stderr).unwrap();
    assert!(several.contains("--agent"), "{several}");
    let mut both = [a, b];
    know_each_other(&mut both);
    let members = json(&ask(&dir, &["members", "--json", "--agent=a"]));
    assert_eq!(names(&members["members"]), ["a", "b"]);
    let text = ask(&dir, &["explain", "b", "--agent", "a"]);
    assert!(String::from_utf8_lossy(&text.stdout).contains("alive"), "{text:?}");
    let unknown = ask(&dir, &["explain", "c", "--agent", "a"]);
    assert_eq!((unknown.status.code(), unknown.stdout.len()), (Some(1), 0));

    json(&ask(&dir, &["leave", "--json", "--agent", "b"]));
    let [left, b] = both;
    a = left;
    a.event_of("leave", "b");
    assert_eq!(json(&ask(&dir, &["info", "--json", "--agent=b"]))["state"], "left");
    json(&ask(&dir, &["broadcast", "--json", "--agent=a", "--", "--text"]));
    // The socket of a killed agent does not confuse the commands.
    drop(b);
    assert!(ask(&dir, &["members"]).status.success());
}

#[test]
fn a_given_socket_path_is_used_once() {
    let dir = TempDir::new("control-path");
    let (path, file) = (dir.file("agent.sock"), dir.file("text"));
    std::fs::write(&file, "text").unwrap();
    let start = |name, path: &str| start(&dir, name, &["--socket", path]);
    let a = start("a", &path);
    assert_eq!(json(&ask(&dir, &["info", "--json", "--socket", &path]))["name"], "a");
    let flags = ["--name", "b", "--bind", &any_port(), "--socket"];
    for (path, reason) in [(&path, "another agent uses this socket"), (&file, "another file")] {
        let refused = ask(&dir, &[&flags[..], &[path]].concat());
        assert_eq!(refused.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&refused.stderr).contains(reason), "{refused:?}");
    }
    assert_eq!(std::fs::read(&file).unwrap(), b"text");
    // A killed agent leaves its socket behind.
    drop(a);
    drop(start("a", &path));
}

#[test]
fn no_socket_is_opened_in_a_directory_that_other_users_can_use() {
    let dir = TempDir::new("control-shared");
    let sockets = dir.file("memberlist-agent");
    std::fs::create_dir(&sockets).unwrap();
    std::fs::set_permissions(&sockets, PermissionsExt::from_mode(0o777)).unwrap();

    let a = start(&dir, "a", &[]);
    assert_eq!(std::fs::read_dir(&sockets).unwrap().count(), 0);
    let log = a.log.as_ref().unwrap();
    while !log.recv_timeout(BOUND).unwrap().contains("can be used by other users") {}
}

#[test]
fn a_stopped_agent_blocks_no_command_for_another_one() {
    let dir = TempDir::new("control-stopped");
    let [_a, b] = ["a", "b"].map(|name| start(&dir, name, &[]));
    b.signal("STOP");
    assert_eq!(json(&ask(&dir, &["info", "--json", "--agent", "a"]))["name"], "a");
    let refused = String::from_utf8(ask(&dir, &["leave"]).stderr).unwrap();
    assert!(refused.contains("several agents"), "{refused}");
}

/// Subscribes as `nc` does, which shuts down its sending side. Returns the client and the first
/// answer.
pub(crate) fn subscribe(path: &str, command: &str) -> (BufReader<UnixStream>, String) {
    let mut client = UnixStream::connect(path).unwrap();
    client.set_read_timeout(Some(BOUND)).unwrap();
    client.write_all(format!("text\n{command}\n").as_bytes()).unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    let mut client = BufReader::new(client);
    let mut first = String::new();
    client.read_line(&mut first).unwrap();
    (client, first)
}

#[test]
fn clients_of_events_block_no_command_and_free_their_places() {
    let dir = TempDir::new("control-events");
    let path = dir.file("a.sock");
    let a = start(&dir, "a", &["--socket", &path]);
    let mut both = [start(&dir, "b", &["--join", &a.addr]), a];
    know_each_other(&mut both);
    let mut clients: Vec<_> = (0..32).map(|_| subscribe(&path, "events")).collect();
    assert!(clients.iter().all(|(_, first)| first.contains("join") && first.contains("Z\"")));
    assert!(subscribe(&path, "events").1.contains("32 clients"));
    let (_watch, first) = subscribe(&path, "state watch");
    assert!(first.contains("snapshot"), "watches have a limit of their own: {first}");
    json(&ask(&dir, &["info", "--json", "--socket", &path]));

    both[0].say("meta new");
    assert!((&mut clients[0].0).lines().any(|line| line.unwrap().contains("update")));
    drop(clients);
    let start = std::time::Instant::now();
    while !subscribe(&path, "events").1.contains("join") {
        assert!(start.elapsed() < BOUND);
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

#[test]
fn a_command_that_is_cut_off_or_endless_is_not_executed() {
    let dir = TempDir::new("control-cut");
    let path = dir.file("a.sock");
    let mut a = start(&dir, "a", &["--socket", &path, "--meta", "old"]);
    let connect = || {
        let client = UnixStream::connect(&path).unwrap();
        client.set_read_timeout(Some(BOUND)).unwrap();
        client
    };
    let answer = |client| BufReader::new(client).lines().next().unwrap().unwrap();

    let mut cut = connect();
    cut.write_all(b"text\nmeta half of").unwrap();
    cut.shutdown(std::net::Shutdown::Write).unwrap();
    let text = answer(cut);
    assert!(text.contains("without a final line break was skipped"), "{text}");
    assert_eq!(a.ask("members", "members")["members"][0]["meta"], "old");

    let mut endless = connect();
    endless.write_all(b"text\nstate set k ").unwrap();
    assert!(endless.write_all(&vec![b'x'; 8 << 20]).is_err(), "the agent has read 8 MiB");
    let text = answer(endless);
    assert!(text.contains("more than 2097152 bytes"), "{text}");
}

#[test]
#[ignore = "needs root"]
fn no_key_is_sent_to_the_socket_of_another_user() {
    const OWNER: u32 = 54322;
    let dir = TempDir::new("control-user");
    let [copy, run, path] = ["agent", "run", "run/a.sock"].map(|name| dir.file(name));
    let set_mode =
        |path: &str, mode| std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    std::fs::create_dir(&run).unwrap();
    std::os::unix::fs::chown(&run, Some(OWNER), None).unwrap();
    set_mode(&run, 0o755);
    // Any user could have created `run`.
    set_mode(&dir.file(""), 0o777);
    // Other users may have no access to the build directory. A copy by this process could leave the
    // file open in the child of another test, and then it could not be executed.
    assert!(Command::new("cp").arg(program()).arg(&copy).status().unwrap().success());
    let run_as = |user: u32, args: &[&str]| {
        let mut command = Command::new(&copy);
        command.uid(user).args(args).args(["--socket", &path, "--json"]);
        command
    };
    let flags = ["--name", "a", "--bind", &any_port(), "--key", KEY];
    let _a = Agent::spawn("a", run_as(OWNER, &flags));
    set_mode(&path, 0o666);
    let install = |user| run_as(user, &["keys", "install", KEY]).output().unwrap();
    for user in [0, OWNER - 1] {
        let refused = String::from_utf8(install(user).stderr).unwrap();
        assert!(refused.contains("user 54322; nothing was sent"), "{refused}");
    }
    json(&install(OWNER));
    json(&run_as(0, &["members"]).output().unwrap());
    // Now `run` is like the runtime directory of a service.
    set_mode(&dir.file(""), 0o755);
    json(&install(0));
}

#[test]
fn the_service_manager_is_told_when_the_agent_is_ready() {
    let dir = TempDir::new("notify");
    let path = dir.file("notify");
    assert_notifies(&UnixDatagram::bind(&path).unwrap(), &path);
}

#[cfg(target_os = "linux")]
#[test]
fn the_socket_of_the_service_manager_may_be_abstract() {
    use std::os::linux::net::SocketAddrExt;
    let name = format!("memberlist-test-{}", std::process::id());
    let address = std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap();
    assert_notifies(&UnixDatagram::bind_addr(&address).unwrap(), &format!("@{name}"));
}

fn assert_notifies(manager: &UnixDatagram, path: &str) {
    manager.set_read_timeout(Some(BOUND)).unwrap();
    let mut command = Command::new(program());
    command.args(["--name", "a", "--bind", &any_port(), "--json"]).env("NOTIFY_SOCKET", path);
    let a = Agent::spawn("a", command);
    let next = || {
        let mut buf = [0; 999];
        let len = manager.recv(&mut buf).unwrap();
        String::from_utf8(buf[..len].to_vec()).unwrap()
    };
    let ready = next();
    assert!(ready.contains("READY=1") && ready.contains("STATUS=live members: 1"), "{ready}");
    let _b = Agent::start("b", &["--join", &a.addr]);
    assert_eq!(next(), "STATUS=live members: 2\n");
    a.signal("TERM");
    assert!(next().contains("STOPPING=1"));
    assert!(a.end().0.success());
}

#[test]
fn a_busy_service_manager_gets_the_status_later_and_does_not_block_a_stop() {
    let dir = TempDir::new("full-manager");
    let path = dir.file("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(BOUND)).unwrap();
    let mut command = Command::new(program());
    command.args(["--name", "a", "--bind", &any_port(), "--json"]).env("NOTIFY_SOCKET", &path);
    command.env("RUST_LOG", "agent=debug");
    let mut a = Agent::spawn("a", command);
    manager.recv(&mut [0; 999]).unwrap();

    // Each datagram gets its own socket, so that the receiver's queue fills first.
    let fill = || {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to(b"\n", &path)
    };
    while fill().is_ok() {}

    let _b = Agent::start("b", &["--join", &a.addr]);
    let log = a.log.take().unwrap();
    while !log.recv_timeout(BOUND).unwrap().contains("could not update the state") {}

    let mut message = [0; 999];
    while !message.starts_with(b"STATUS=live members: 2") {
        manager.recv(&mut message).unwrap();
    }

    while fill().is_ok() {}
    a.signal("TERM");
    assert!(a.end().0.success());
}

#[test]
fn completions_and_the_manual_page_have_all_commands() {
    let dir = TempDir::new("print");
    for command in [&["completions", "bash"][..], &["completions", "fish"], &["man"]] {
        let output = ask(&dir, command);
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("explain") && text.contains("keygen"));
    }
    // The words of the command line so far, and the completions for the last one.
    let complete = |line: &str| {
        let script = "eval \"$($0 completions bash)\"; COMP_WORDS=($1 ''); COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); \
                      _memberlist__agent memberlist-agent '' \"\"; echo \"${COMPREPLY[@]}\"";
        let bash = Command::new("bash").args(["-c", script]).arg(program()).arg(line).output();
        String::from_utf8(bash.unwrap().stdout).unwrap()
    };
    assert!(complete("memberlist-agent keys").contains("rotate"));
    assert!(complete("memberlist-agent certs").contains("revoke"));
    assert!(complete("memberlist-agent members").contains("--agent"));
    let version = String::from_utf8(ask(&dir, &["--version"]).stdout).unwrap();
    assert!(version.contains('(') && version.trim_end().ends_with(')'), "{version}");
}

/// Creates a directory whose path has this number of bytes.
fn directory_of_length(dir: &TempDir, bytes: usize) -> String {
    let path = format!("{:x<bytes$}", dir.file(""));
    std::fs::create_dir(&path).unwrap();
    path
}

#[test]
fn long_names_have_a_socket_in_a_long_directory() {
    let dir = TempDir::new("long");
    // This leaves as much room as the directory for temporary files does on macOS.
    let runtime = directory_of_length(&dir, 57);
    let in_runtime = |args: &[&str]| {
        let mut command = Command::new(program());
        command.args(args).arg("--json").env("XDG_RUNTIME_DIR", &runtime);
        command
    };
    let names = [
        "Alices-MacBook-Pro-of-the-second-floor.one",
        "Alices-MacBook-Pro-of-the-second-floor.two",
    ];
    let start = |name| Agent::spawn(name, in_runtime(&["--name", name, "--bind", &any_port()]));
    let _agents = names.map(start);
    for name in names {
        let info = in_runtime(&["info", "--agent", name]).output().unwrap();
        assert_eq!(json(&info)["name"], name);
    }
}

#[test]
fn the_longest_path_of_a_socket_works_and_a_longer_one_is_reported() {
    let dir = TempDir::new("longest");
    let longest = if cfg!(target_os = "linux") { 107 } else { 103 };
    let runtime = directory_of_length(&dir, longest - "/a.sock".len());
    let socket = format!("{runtime}/a.sock");
    let _agent = Agent::start("a", &["--socket", &socket]);
    assert_eq!(json(&ask(&dir, &["info", "--json", "--socket", &socket]))["name"], "a");

    let too_long = format!("{runtime}/ab.sock");
    let failed = ask(&dir, &["--name", "b", "--bind", &any_port(), "--socket", &too_long]);
    assert!(String::from_utf8_lossy(&failed.stderr).contains("too long"), "{failed:?}");

    let mut command = Command::new(program());
    command.args(["--name", "c", "--bind", &any_port(), "--json"]);
    command.env("XDG_RUNTIME_DIR", &runtime).env_remove("RUST_LOG");
    let without_socket = Agent::spawn("c", command);
    let warning = without_socket.log.as_ref().unwrap().recv_timeout(BOUND).unwrap();
    assert!(warning.contains("control socket") && warning.contains("too long"), "{warning}");
}
