//! Makes the calls to the nodes. Each call runs on the program's calling thread, so no background work happens between calls.

use crate::config::{Connection, Settings};
use crate::error::{Error, Result};
use crate::fork_guard::without_fork;
use crate::key::{KeyVersion, PublicKey};
use crate::lock;
use crate::sign::SignRequest;
use claviger_client::{Client, Error as ClientError, message, v1};
use cryptoki_sys::{CKR_DEVICE_ERROR, CKR_FUNCTION_REJECTED};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::runtime::{Builder, Handle, Runtime};

/// The calls that the module makes to the nodes. The fuzz target implements them without a network.
pub trait Cluster: Send + Sync {
    fn list_keys(&self, request: v1::ListKeysRequest) -> Result<v1::ListKeysResponse>;
    fn get_key(&self, name: &str) -> Result<v1::Key>;
    fn get_public_key(&self, key: &KeyVersion) -> Result<PublicKey>;
    fn sign(&self, key: &KeyVersion, request: SignRequest) -> Result<Vec<u8>>;

    /// Closes all file descriptors. They must not stay open, because after `C_Finalize` the program may close them and reuse their
    /// numbers.
    fn disconnect(&self) {}
}

/// Nodes close a connection after 30 idle seconds. Do not reuse a connection that was idle for longer: if a NAT or a network change has
/// dropped it silently, a call would wait in vain.
const IDLE_MAX: Duration = Duration::from_secs(30);

pub struct RemoteCluster {
    connection: Connection,
    allow_stale_ms: u32,
    /// The client, and the time of its last use. The client is built by the first call that can read the credentials. The time comes from
    /// the wall clock, because that clock keeps running while the machine sleeps.
    client: Mutex<Option<(Arc<BlockingClient>, SystemTime)>>,
}

struct BlockingClient {
    client: Client,
    /// None only during `drop`.
    runtime: Option<Runtime>,
}

/// Reads the credentials and builds a client. After a chroot or a change of user, the process may be unable to read the files. In that
/// case, it uses the credentials that it or its parent process read last.
fn build_client(connection: &Connection) -> std::result::Result<Client, ClientError> {
    /// A spare client that holds the last credentials. It never makes a call, so it has no file descriptor that a forked child would
    /// share.
    static SPARE: Mutex<Option<Client>> = Mutex::new(None);

    let built = match connection {
        Connection::Certificate(config) => Client::new(config),
        Connection::Token(config) => Client::with_token(config),
    };

    // Do not wait for the lock. If a thread of the parent held it during a fork, it is never released in the child.
    let Ok(mut spare) = SPARE.try_lock() else { return built };
    built
        .inspect(|client| *spare = Some(client.copy_without_connections()))
        .or_else(|error| spare.as_ref().map(Client::copy_without_connections).ok_or(error))
}

impl BlockingClient {
    fn new(connection: &Connection) -> std::result::Result<Self, ClientError> {
        let client = build_client(connection)?;

        // The runtime starts a thread only for a DNS lookup. That thread must exit at once, or it could receive the program's signals.
        let runtime = Builder::new_current_thread().enable_all().thread_keep_alive(Duration::ZERO).build();
        let runtime = runtime.map_err(|cause| ClientError::Unavailable {
            why: claviger_client::Why::Other,
            message: format!("this process cannot open a connection: {cause}"),
            tried: Vec::new(),
        })?;

        Ok(BlockingClient { client, runtime: Some(runtime) })
    }

    fn run<Call: Future>(&self, call: impl FnOnce(Client) -> Call) -> Call::Output {
        // Put the future on the heap, because the program's thread may have a small stack.
        self.runtime.as_ref().expect("it is not dropped").block_on(Box::pin(call(self.client.clone())))
    }
}

impl Drop for BlockingClient {
    /// Shuts the runtime down without waiting for a DNS lookup, because a lookup may hang.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns true if this thread's thread-local variables are already destroyed, as they are in an exit handler. tokio cannot run without
/// them.
fn is_thread_exiting() -> bool {
    Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed())
}

impl RemoteCluster {
    pub fn new(settings: &Settings) -> Self {
        RemoteCluster {
            connection: settings.connection.clone(),
            allow_stale_ms: settings.allow_stale_ms,
            client: Mutex::new(None),
        }
    }

    fn client(&self) -> std::result::Result<Arc<BlockingClient>, ClientError> {
        let mut known = lock(&self.client);
        let connect = || without_fork(|| BlockingClient::new(&self.connection)).map(Arc::new);
        let client = match known.take() {
            Some((client, used_at)) if used_at.elapsed().unwrap_or_default() < IDLE_MAX => client,
            Some((idle, _)) => connect().unwrap_or(idle),
            None => connect()?,
        };

        *known = Some((client.clone(), SystemTime::now()));
        Ok(client)
    }

    fn call<T: Send, Call>(&self, call: impl FnOnce(Client) -> Call + Send) -> std::result::Result<T, ClientError>
    where
        Call: Future<Output = std::result::Result<T, ClientError>>,
    {
        if !is_thread_exiting() {
            return self.client()?.run(call);
        }

        // Use a separate runtime: if a signal handler has called `exit`, the interrupted call still holds the shared runtime.
        let result =
            std::thread::scope(|scope| scope.spawn(|| BlockingClient::new(&self.connection)?.run(call)).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Cluster for RemoteCluster {
    fn list_keys(&self, request: v1::ListKeysRequest) -> Result<v1::ListKeysResponse> {
        let action = format!("list the keys of {}", request.parent);
        let names = format!("{}/keys/NAME", request.parent);
        self.call(|client| async move { client.list_keys(request).await })
            .map_err(|error| explain(&action, &names, error))
    }

    fn get_key(&self, name: &str) -> Result<v1::Key> {
        let answer = self.call(|client| async move { client.get_key(name).await });
        Ok(answer.map_err(|error| explain(&format!("find the key {name}"), name, error))?.key.unwrap_or_default())
    }

    fn get_public_key(&self, key: &KeyVersion) -> Result<PublicKey> {
        let action = format!("get the public key of {}", key.label);
        let answer = self.call(|client| async move { client.get_public_key(&key.name, key.number).await });
        let pem = answer.map_err(|error| explain(&action, &key.name, error))?.pem;

        PublicKey::from_pem(&pem)
            .ok_or_else(|| Error::new(CKR_DEVICE_ERROR, format!("cannot {action}: it is malformed")))
    }

    fn sign(&self, key: &KeyVersion, request: SignRequest) -> Result<Vec<u8>> {
        let allow_stale_ms = self.allow_stale_ms;
        let answer = self.call(|client| async move {
            if allow_stale_ms > 0 {
                let mut stale = request.clone();
                stale.message.read = Some(v1::ReadOptions { min_revision: 0, allow_stale_ms });
                match request_signature(&client, stale).await {
                    // Retry with a linearizable read. A node with stale data may not know yet that the key was enabled or the right was
                    // granted.
                    Err(ClientError::Refused { .. } | ClientError::Denied { .. }) => {}
                    answer => return answer,
                }
            }
            request_signature(&client, request).await
        });

        Ok(answer.map_err(|error| explain(&format!("sign with {}", key.label), &key.name, error))?.signature.to_vec())
    }

    fn disconnect(&self) {
        if !is_thread_exiting() {
            *lock(&self.client) = None;
        }
    }
}

async fn request_signature(
    client: &Client,
    SignRequest { message: request, scheme }: SignRequest,
) -> std::result::Result<v1::SignResponse, ClientError> {
    match scheme {
        None => client.sign_version(request).await,
        scheme => {
            client.sign_with_options(message!(v1::SignWithOptionsRequest { request: Some(request), scheme })).await
        }
    }
}

/// Turns a client error into a PKCS #11 error with a hint. `name` is the key's full name, which appears in the suggested commands.
fn explain(action: &str, name: &str, error: ClientError) -> Error {
    let (code, remedy) = match &error {
        ClientError::Refused { reason, .. } if reason == "disabled" => (
            CKR_FUNCTION_REJECTED,
            format!("`claviger key get {name}` shows what is disabled, and `claviger key enable` enables it"),
        ),
        ClientError::Refused { reason, .. } if reason == "not_found" => {
            (CKR_FUNCTION_REJECTED, "check the settings `tenant` and `keys`".into())
        }
        ClientError::Refused { .. } => {
            (CKR_FUNCTION_REJECTED, format!("`claviger key get {name}` shows which versions can be used"))
        }
        ClientError::Denied { .. } => (
            CKR_FUNCTION_REJECTED,
            format!("this program needs a valid certificate or token with the right {name}=sign"),
        ),
        ClientError::Unavailable { .. } => (
            CKR_DEVICE_ERROR,
            "check `addr` and `claviger operator status`; a program in a chroot needs IP addresses".into(),
        ),
        ClientError::Broken { .. } => (CKR_DEVICE_ERROR, "read the logs of the nodes".into()),
        ClientError::Config(_) => (
            CKR_DEVICE_ERROR,
            "this process's user must be able to read the files; for a server's workers, use their group and mode 0640"
                .into(),
        ),
    };

    Error::new(code, format!("cannot {action}: {error}; {remedy}"))
}
