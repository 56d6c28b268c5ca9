//! Gives, takes and reads the rights of one tenant, on a plain connection.

use crate::connection::NodeConnection;
use claviger_proto::v1::{AddGrantsRequest, Grant, GranteeGrants, ListGrantsRequest, RemoveGrantsRequest, Right};
use tonic::Status;

/// The grants of one tenant, as one caller reaches them at one node.
#[derive(Clone)]
pub struct TenantGrants {
    connection: NodeConnection,
    tenant: String,
}

impl TenantGrants {
    /// The grants of `tenant`, through `connection`.
    pub fn new(connection: &NodeConnection, tenant: &str) -> TenantGrants {
        TenantGrants { connection: connection.clone(), tenant: tenant.to_owned() }
    }

    /// Gives rights to `keys`: a key's short name, a prefix with `*`, or `*`.
    pub async fn add(&self, grantee: &str, keys: &str, rights: &[Right]) -> Result<(), Status> {
        let (tenant, grantee, grants) = (self.tenant.clone(), grantee.to_owned(), vec![self.grant(keys, rights)]);
        let request = AddGrantsRequest { tenant, grantee, grants, ..Default::default() };
        self.connection.roles().add_grants(request).await.map(drop)
    }

    /// Takes rights that were given to exactly these `keys`.
    pub async fn remove(&self, grantee: &str, keys: &str, rights: &[Right]) -> Result<(), Status> {
        let (tenant, grantee, grants) = (self.tenant.clone(), grantee.to_owned(), vec![self.grant(keys, rights)]);
        let request = RemoveGrantsRequest { tenant, grantee, grants, ..Default::default() };
        self.connection.roles().remove_grants(request).await.map(drop)
    }

    /// Reads all pages of the tenant's grants.
    pub async fn list(&self) -> Result<Vec<GranteeGrants>, Status> {
        let mut request = ListGrantsRequest { tenant: self.tenant.clone(), page_size: 256, ..Default::default() };
        let mut grantees = Vec::new();
        loop {
            let page = self.connection.roles().list_grants(request.clone()).await?.into_inner();
            grantees.extend(page.grantees);
            if page.next_page_token.is_empty() {
                return Ok(grantees);
            }
            request.page_token = page.next_page_token;
        }
    }

    fn grant(&self, keys: &str, rights: &[Right]) -> Grant {
        let resource = format!("tenants/{}/keys/{keys}", self.tenant);
        Grant { resource, rights: rights.iter().map(|right| i32::from(*right)).collect() }
    }
}
