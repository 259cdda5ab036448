//! Writes, reads, counts and transfers money. The arguments are a node's peer address and, optionally, a cluster name.

#![allow(clippy::print_stdout, reason = "the example prints its results")]

use scatter_client::txn::{If, Op, Txn, TxnHandle};
use scatter_client::{Client, ClientConfig, Key, ReadOptions, WriteOptions};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let seed = std::env::args().nth(1).ok_or("usage: transfer HOST:PORT [CLUSTER]")?;
    let cluster_name = std::env::args().nth(2).unwrap_or_else(|| "scatter".into());
    let client = Client::connect(ClientConfig { seeds: vec![seed], cluster_name, ..ClientConfig::default() }).await?;
    let (ada, bob) = (&Key::new("accounts/ada")?, &Key::new("accounts/bob")?);

    client.put(ada.clone(), "100".into(), WriteOptions::default()).await?;
    client.put(bob.clone(), "0".into(), WriteOptions::default()).await?;
    let found = client.get(ada, ReadOptions::default()).await?.found.ok_or("no account")?;
    println!("ada has {}", str::from_utf8(&found.value)?);
    println!("bob has {}", client.add(bob, 5).await?);

    // The servers check the condition and do the arithmetic.
    let transfer = Txn::new().when([If::at_least(ada, 30)]).then([Op::add(ada, -30), Op::add(bob, 30)]);
    println!("transferred 30: {}", client.commit(transfer).await?.succeeded());

    // The closure runs again if another client changes a balance before the commit.
    let transfer_half = client.transact(|txn| async move {
        let (from, to) = (balance(&txn, ada).await?, balance(&txn, bob).await?);
        txn.put(ada, (from - from / 2).to_string());
        txn.put(bob, (to + from / 2).to_string());
        Ok::<_, Error>(from / 2)
    });
    println!("transferred half: {}", transfer_half.await?);
    Ok(())
}

async fn balance(txn: &TxnHandle, account: &Key) -> Result<i64, Error> {
    let value = txn.get(account).await?.ok_or("no account")?;
    Ok(str::from_utf8(&value)?.parse()?)
}
