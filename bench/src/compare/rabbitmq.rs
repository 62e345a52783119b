//! RabbitMQ: quorum queues, publisher confirms, a prefetch of one batch, manual acknowledgements. The server does not
//! confirm those: they are done once written, and jobs that remain are counted at the end.

use super::drive::{Leased, Peer, Submitter, Worker};
use crate::args::Peer as PeerArgs;
use crate::harness::report::PeerServer;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{FutureExt, StreamExt};
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::protocol::{AMQPErrorKind, AMQPHardError, AMQPSoftError};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, Consumer, ErrorKind};
use std::time::{Duration, Instant};

const DELIVERY_MODE: u8 = 2;
/// How long an incomplete batch waits for more, as messages are pushed one by one.
const LINGER: Duration = Duration::from_millis(2);
/// Maximum wait for the queues' counters to be up to date.
const SETTLE: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Rabbitmq {
    url: String,
    connection: Connection,
    queues: u32,
    prefetch: u16,
}

fn name(queue: u32) -> lapin::types::ShortString {
    format!("moso_bench.{queue}").into()
}

impl Rabbitmq {
    pub async fn open(args: &PeerArgs) -> Result<(Rabbitmq, PeerServer)> {
        let connection = connect(&args.url).await?;
        let settings = [("queue type", "quorum".to_owned()), ("replicas", args.replicas.to_string())];
        let about = PeerServer::new("rabbitmq", String::new(), settings);
        let prefetch = args.load.batch as u16;
        let rabbitmq = Rabbitmq { url: args.url.clone(), connection, queues: args.load.queues, prefetch };
        if args.replace {
            rabbitmq.remove().await?;
        }
        for queue in 0..rabbitmq.queues {
            rabbitmq.make(queue, args.replicas).await?;
        }
        Ok((rabbitmq, about))
    }

    async fn make(&self, queue: u32, replicas: u8) -> Result<()> {
        let name = name(queue);
        if self.count(queue).await.is_ok() {
            bail!(
                "queue {name} already exists (another run is in progress or was killed): use \
                 --replace to delete the queues"
            );
        }
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), lapin::types::AMQPValue::LongString("quorum".into()));
        arguments.insert("x-quorum-initial-group-size".into(), i32::from(replicas).into());
        let channel = self.channel().await?;
        let made = channel.queue_declare(name.clone(), QueueDeclareOptions::durable(), arguments).await;
        made.with_context(|| format!("queue {name}"))?;
        Ok(())
    }

    /// Ready messages of a queue. Uses a channel of its own, as asking for a missing queue closes it.
    async fn count(&self, queue: u32) -> Result<u64> {
        let channel = self.channel().await?;
        let passive = QueueDeclareOptions::durable().passive();
        let queue = channel.queue_declare(name(queue), passive, FieldTable::default()).await?;
        Ok(queue.message_count().into())
    }

    async fn channel(&self) -> Result<Channel> {
        self.connection.create_channel().await.context("cannot open a channel")
    }
}

async fn connect(url: &str) -> Result<Connection> {
    let properties = ConnectionProperties::default().with_connection_name("moso-bench".into());
    let connection = tokio::time::timeout(CONNECT_TIMEOUT, Connection::connect(url, properties)).await;
    let connection = connection.context("the server specified by --url is not responding")?;
    connection.map_err(|error| {
        let advice = advice(error.kind());
        anyhow!(error).context(advice)
    })
}

fn advice(kind: &ErrorKind) -> &'static str {
    match kind {
        ErrorKind::ProtocolError(error) if *error.kind() == AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED) => {
            "the server rejected the user or password in --url (guest may only connect over loopback)"
        }
        ErrorKind::ProtocolError(error) if *error.kind() == AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED) => {
            "the virtual host in --url does not exist, or this user has no access"
        }
        ErrorKind::IOError(_) => "cannot reach the server: is it running at the host and port in --url?",
        _ => "the server refused the connection: check that --url has the form amqp://USER:PASSWORD@HOST:PORT[/VHOST]",
    }
}

impl Peer for Rabbitmq {
    type Submitter = Submissions;
    type Worker = Jobs;

    async fn submitter(&self) -> Result<Submissions> {
        let connection = connect(&self.url).await?;
        let channel = connection.create_channel().await.context("cannot open a channel")?;
        channel.confirm_select(ConfirmSelectOptions::default()).await.context("cannot enable publisher confirms")?;
        Ok(Submissions { _connection: connection, channel })
    }

    async fn worker(&self, index: u32, queue: u32) -> Result<Jobs> {
        let connection = connect(&self.url).await?;
        let channel = connection.create_channel().await.context("cannot open a channel")?;
        channel.basic_qos(self.prefetch, BasicQosOptions::default()).await.context("cannot set the prefetch count")?;
        let tag = format!("bench-{index}").into();
        let consumer =
            channel.basic_consume(name(queue), tag, BasicConsumeOptions::default(), FieldTable::default()).await;
        Ok(Jobs { connection, channel, consumer: consumer.context("cannot create a consumer")? })
    }

    async fn left(&self) -> Result<u64> {
        let since = Instant::now();
        loop {
            let mut left = 0;
            for queue in 0..self.queues {
                left += self.count(queue).await?;
            }
            if left == 0 || since.elapsed() > SETTLE {
                return Ok(left);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn remove(&self) -> Result<()> {
        let channel = self.channel().await?;
        for queue in 0..self.queues {
            // Deleting a missing queue is no error.
            channel
                .queue_delete(name(queue), QueueDeleteOptions::default())
                .await
                .context("cannot delete the queue")?;
        }
        Ok(())
    }
}

pub struct Submissions {
    _connection: Connection,
    channel: Channel,
}

impl Submitter for Submissions {
    async fn submit(&mut self, queue: u32, bodies: &[Bytes]) -> Result<()> {
        let name = name(queue);
        let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
        let publish = |body| {
            let properties = BasicProperties::default().with_delivery_mode(DELIVERY_MODE);
            self.channel.basic_publish("".into(), name.clone(), options, body, properties)
        };
        // All at once, so that they leave in few writes.
        let confirms = try_join_all(bodies.iter().map(|body| publish(body))).await.context("cannot publish")?;
        for confirm in confirms {
            let confirmation = confirm.await.context("a published message was not confirmed")?;
            ensure!(confirmation.is_ack(), "the server rejected a message");
            ensure!(confirmation.take_message().is_none(), "queue {name} no longer exists");
        }
        Ok(())
    }
}

pub struct Jobs {
    connection: Connection,
    channel: Channel,
    consumer: Consumer,
}

impl Worker for Jobs {
    type Receipt = u64;

    async fn lease(&mut self, max: u32) -> Result<Vec<Leased<u64>>> {
        let mut jobs = Vec::with_capacity(max as usize);
        let first = self.consumer.next().await.context("the server cancelled the consumer")?;
        let mut push = |delivery: lapin::message::Delivery| {
            jobs.push(Leased { body: delivery.data.into(), receipt: delivery.delivery_tag });
            jobs.len() >= max as usize
        };
        let mut full = push(first.context("delivery failed")?);
        let mut linger = std::pin::pin!(tokio::time::sleep(LINGER));
        while !full {
            let delivery = match self.consumer.next().now_or_never() {
                Some(delivery) => delivery,
                None => tokio::select! {
                    delivery = self.consumer.next() => delivery,
                    () = &mut linger => break,
                },
            };
            full = push(delivery.context("the server cancelled the consumer")?.context("delivery failed")?);
        }
        Ok(jobs)
    }

    async fn finish(&mut self, jobs: Vec<u64>) -> Result<Vec<bool>> {
        // Delivery tags rise, so the last one acknowledges all jobs of the lease.
        let last = jobs.iter().copied().max().context("cannot acknowledge an empty batch of jobs")?;
        let options = BasicAckOptions { multiple: jobs.len() > 1 };
        self.channel.basic_ack(last, options).await.context("acknowledgement failed")?;
        Ok(vec![true; jobs.len()])
    }

    async fn close(self) -> Result<()> {
        self.connection.close(200, "done".into()).await.context("cannot close the connection")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn a_refused_connection_says_what_to_do() {
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        assert!(advice(&ErrorKind::IOError(Arc::new(refused))).contains("is it running"));
        let protocol = |error| ErrorKind::ProtocolError(lapin::protocol::AMQPError::new(error, "no".into()));
        assert!(advice(&protocol(AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED))).contains("user or password"));
        assert!(advice(&protocol(AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED))).contains("virtual host"));
    }
}
