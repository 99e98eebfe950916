//! Calls about addresses and their pools.

use std::net::IpAddr;

use bytes::Bytes;
use reqwest::Method;

use super::{Called, Client, NO_BODY, Waits, encode_body};
use crate::types::{AddPool, Address, Addresses, Allocate, Claim, Holders, Pool, RemovePool};
use crate::{Cidr, ContainerId, routes};

impl Client {
    /// Allocates an address for a container from `subnet`, or else from the default subnet. Waits until one is
    /// available.
    pub async fn allocate(&self, container: &ContainerId, subnet: Option<Cidr>) -> Called<Cidr> {
        let path = routes::ip(container);
        let response: Address = self.fetch_from_peers(Method::POST, &path, &Allocate { subnet }).await?;
        Ok(response.cidr)
    }

    /// Claims a specific address for a container. Waits until the address is known to be free.
    pub async fn claim(&self, container: &ContainerId, cidr: Cidr) -> Called<Cidr> {
        let path = routes::ip(container);
        let response: Address = self.fetch_from_peers(Method::PUT, &path, &Claim { cidr }).await?;
        Ok(response.cidr)
    }

    /// Returns the addresses that a container holds.
    pub async fn addresses(&self, container: &ContainerId) -> Called<Vec<Cidr>> {
        let response: Addresses = self.get(&routes::ip(container)).await?;
        Ok(response.cidrs)
    }

    /// Returns the containers of this host that hold an address.
    pub async fn holders(&self, addr: IpAddr) -> Called<Vec<ContainerId>> {
        let response: Holders = self.get(&routes::holders(addr)).await?;
        Ok(response.containers)
    }

    /// Frees one address of a container.
    pub async fn free(&self, container: &ContainerId, addr: IpAddr) -> Called<()> {
        self.delete(&routes::ip_addr(container, addr)).await
    }

    /// Frees all addresses of a container, and returns them.
    pub async fn free_all(&self, container: &ContainerId) -> Called<Vec<Cidr>> {
        let path = routes::ip(container);
        let response: Addresses = self.fetch(Method::DELETE, &path, NO_BODY).await?;
        Ok(response.cidrs)
    }

    /// Waits until the address ring exists, so that addresses can be allocated.
    pub async fn prime(&self) -> Called<()> {
        let path = routes::PRIME;
        self.call(Method::POST, path, Bytes::new(), Waits::Peers).await.map(drop)
    }

    /// Ensures that addresses can be allocated from a subnet, and returns the pool that contains it.
    ///
    /// # Errors
    /// See [`CallError`](super::CallError); 409 if a pool lies inside the subnet.
    pub async fn add_pool(&self, subnet: Cidr) -> Called<Cidr> {
        let request = AddPool { subnet };
        let response: Pool = self.fetch(Method::PUT, routes::POOL, Some(&request)).await?;
        Ok(response.pool)
    }

    /// Removes an unused pool from all peers, and waits until they have agreed.
    ///
    /// # Errors
    /// See [`CallError`](super::CallError); 404 if there is no such pool, 409 if it is in use.
    pub async fn remove_pool(&self, pool: Cidr) -> Called<()> {
        let body = encode_body(routes::POOL, Some(&RemovePool { pool }))?;
        let answered = self.call(Method::DELETE, routes::POOL, body, Waits::Peers);
        answered.await.map(drop)
    }
}
