//! The gRPC stubs for a node's services, with moso's limits on message size.

use crate::net::connector::Connection;
use crate::net::pool::Node;
use moso_proto::MESSAGE_BYTES_MAX;
use moso_proto::v1::admin_client::AdminClient;
use moso_proto::v1::backups_client::BackupsClient;
use moso_proto::v1::datasets_client::DatasetsClient;
use moso_proto::v1::files_client::FilesClient;
use moso_proto::v1::jobs_client::JobsClient;
use moso_proto::v1::tasks_client::TasksClient;
use moso_proto::v1::workers_client::WorkersClient;

pub(crate) fn admin(node: &Node) -> AdminClient<Connection> {
    AdminClient::new(node.channel.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

pub(crate) fn backups(node: &Node) -> BackupsClient<Connection> {
    BackupsClient::new(node.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

pub(crate) fn files(node: &Node) -> FilesClient<Connection> {
    FilesClient::new(node.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

pub(crate) fn jobs(node: &Node) -> JobsClient<Connection> {
    JobsClient::new(node.channel.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

pub(crate) fn datasets(node: &Node) -> DatasetsClient<Connection> {
    DatasetsClient::new(node.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

pub(crate) fn tasks(node: &Node) -> TasksClient<Connection> {
    TasksClient::new(node.channel.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

pub(crate) fn workers(node: &Node) -> WorkersClient<Connection> {
    WorkersClient::new(node.channel.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}
