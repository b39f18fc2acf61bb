//! Starts three processes of the service, and tries it.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::Failure;

/// The longest time to wait. It is sufficient on a busy machine.
const BOUND: Duration = Duration::from_secs(60);

/// A process of the service. It is killed on drop.
struct Process {
    child: Child,
    http: SocketAddr,
    cluster: String,
}

pub(crate) async fn run() -> Result<(), Failure> {
    let data = tempfile::tempdir()?;
    for page in ["one", "two", "three", "four", "five", "six"] {
        std::fs::write(data.path().join(page), format!("text of {page}"))?;
    }
    let a = start("a", data.path(), None).await?;
    let b = start("b", data.path(), Some(&a.cluster)).await?;
    let mut c = start("c", data.path(), Some(&a.cluster)).await?;
    let all = [a.http, b.http, c.http];
    until("all processes agree on the owner of each page", async || {
        for page in ["one", "two", "three", "four", "five", "six"] {
            let owner = owner(a.http, page).await?;
            if owner != self::owner(b.http, page).await?
                || owner != self::owner(c.http, page).await?
            {
                return Ok(false);
            }
        }
        Ok(owner(a.http, "one").await.is_ok())
    })
    .await?;

    let owner_of_one = owner(a.http, "one").await?;
    request(owner_of_one, "GET", "one", "").await?;
    let second = request(owner_of_one, "GET", "one", "").await?;
    check("the second request is answered from the cache", second.contains("x-cache: hit"))?;

    let other = all.into_iter().find(|http| *http != owner_of_one).ok_or("there is no other")?;
    request(other, "PUT", "one", "new text").await?;
    until("a change through another process reaches the cache", async || {
        Ok(request(owner_of_one, "GET", "one", "").await?.ends_with("new text"))
    })
    .await?;

    let pid = c.child.id().ok_or("c has ended")?.to_string();
    Command::new("kill").arg(&pid).status().await?;
    check("c ends cleanly after SIGTERM", c.child.wait().await?.success())?;
    until("the others have taken over its pages", async || {
        for page in ["one", "two", "three", "four", "five", "six"] {
            if owner(a.http, page).await? == c.http {
                return Ok(false);
            }
        }
        Ok(true)
    })
    .await
}

async fn start(name: &str, data: &std::path::Path, seed: Option<&str>) -> Result<Process, Failure> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--name", name, "--data"]).arg(data).args(seed.map(|_| "--join")).args(seed);
    let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let output = child.stdout.take().ok_or("no output")?;
    let mut lines = BufReader::new(output).lines();
    let ready = lines.next_line().await?.ok_or("the process has exited")?;
    println!("{name}: {ready}");
    // Its further lines are shown, too.
    let name = name.to_owned();
    tokio::spawn(async move {
        while let Ok(Some(line)) = lines.next_line().await {
            println!("{name}: {line}");
        }
    });
    let value = |field: &str| {
        ready.split(' ').find_map(|word| word.strip_prefix(field)).ok_or("the line is incomplete")
    };
    Ok(Process { child, http: value("http=")?.parse()?, cluster: value("cluster=")?.to_owned() })
}

/// Returns the web address of the process that answers a page itself.
async fn owner(at: SocketAddr, page: &str) -> Result<SocketAddr, Failure> {
    let answer = request(at, "GET", page, "").await?;
    let location = answer.lines().find_map(|line| line.strip_prefix("location: http://"));
    match location.and_then(|location| location.split('/').next()) {
        Some(owner) => Ok(owner.parse()?),
        None => Ok(at),
    }
}

/// Sends a minimal HTTP request, and returns the whole answer.
async fn request(at: SocketAddr, method: &str, page: &str, text: &str) -> Result<String, Failure> {
    let mut stream = TcpStream::connect(at).await?;
    let head = format!("{method} /pages/{page} HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n");
    let request = format!("{head}Content-Length: {}\r\n\r\n{text}", text.len());
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

async fn until(what: &str, holds: impl AsyncFn() -> Result<bool, Failure>) -> Result<(), Failure> {
    let began = Instant::now();
    while !holds().await? {
        if began.elapsed() > BOUND {
            return Err(format!("not in time: {what}").into());
        }
        sleep(Duration::from_millis(20)).await;
    }
    check(what, true)
}

fn check(what: &str, holds: bool) -> Result<(), Failure> {
    println!("{} {what}", if holds { "ok    " } else { "FAILED" });
    if holds { Ok(()) } else { Err(what.into()) }
}
