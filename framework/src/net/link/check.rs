//! Checking a node's TLS files without starting its links.

use duractor_journal::{Env, Member, NodeId};

use super::{
    reload::explain,
    tls::{self, Pem, TlsError, TlsFiles},
};

impl TlsFiles {
    /// Checks that the files belong together and name this node, and that a peer with the same CAs
    /// would accept the certificate now. This function blocks.
    ///
    /// # Errors
    ///
    /// Returns the first problem.
    pub fn check(&self, cluster: &str, node: NodeId, env: &Env) -> Result<(), TlsError> {
        let me = Member::new(node.0, 1);
        let loaded = tls::load((self, Pem::read(self)?), (cluster, me), env.clock.clone())?;
        let rejected =
            |why| TlsError::File { path: self.certificate.clone(), reason: explain(why) };
        loaded.verify_own(me).map_err(rejected)
    }
}
