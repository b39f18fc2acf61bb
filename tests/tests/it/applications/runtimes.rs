//! Synchronous programs call a node from small runtimes of their own.

use memberlist::{Builder, RequestError};
use memberlist_tests::wait::{MAX_WAIT, agree};
use memberlist_tests::{Cluster, Setup, quick};
use tokio::runtime::{self, Runtime};

#[test]
fn a_request_does_not_depend_on_the_runtime_of_an_earlier_caller() -> Result<(), RequestError> {
    for setup in [Setup::Net, Setup::Tcp, Setup::Quic] {
        let own = Runtime::new().unwrap();
        let (_cluster, a, _b) = own.block_on(async {
            let cluster = Cluster::new(setup);
            let a = cluster.node("a").await;
            let (builder, mut requests) = Builder::new(quick("b")).requests();
            let b = cluster.start(builder).await;
            tokio::spawn(async move {
                while let Some(request) = requests.next().await {
                    request.respond("done");
                }
            });
            a.join(b.addr()).await.unwrap();
            agree(&[&a, &b]).await;
            (cluster, a, b)
        });
        let idle = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for runtime in [&idle, &own] {
            assert_eq!(runtime.block_on(a.request("b", "", MAX_WAIT))?, "done", "{setup:?}");
        }
    }
    Ok(())
}
