//! Calls about addresses and their pools.

use std::net::IpAddr;

use bytes::Bytes;
use hyper::Method;

use super::{Called, Client, NOTHING, Waits, emit};
use crate::types::{AddPool, Address, Addresses, Allocate, Claim, Holders, Pool, RemovePool};
use crate::{Cidr, ContainerId, routes};

impl Client {
    /// Allocate an address for a container, by default from the default subnet. Waits until one is available.
    pub async fn allocate(&self, container: &ContainerId, subnet: Option<Cidr>) -> Called<Cidr> {
        let path = routes::ip(container);
        let answer: Address = self.ask_peers(Method::POST, &path, &Allocate { subnet }).await?;
        Ok(answer.cidr)
    }

    /// Claim a specific address for a container. Waits until it is known to be free.
    pub async fn claim(&self, container: &ContainerId, cidr: Cidr) -> Called<Cidr> {
        let path = routes::ip(container);
        let answer: Address = self.ask_peers(Method::PUT, &path, &Claim { cidr }).await?;
        Ok(answer.cidr)
    }

    /// The addresses a container holds.
    pub async fn addresses(&self, container: &ContainerId) -> Called<Vec<Cidr>> {
        let answer: Addresses = self.get(&routes::ip(container)).await?;
        Ok(answer.cidrs)
    }

    /// The containers of this host that hold an address.
    pub async fn holders(&self, addr: IpAddr) -> Called<Vec<ContainerId>> {
        let answer: Holders = self.get(&routes::holders(addr)).await?;
        Ok(answer.containers)
    }

    /// Free one address of a container.
    pub async fn free(&self, container: &ContainerId, addr: IpAddr) -> Called<()> {
        self.delete(&routes::ip_addr(container, addr)).await
    }

    /// Free all addresses of a container, and return them.
    pub async fn free_all(&self, container: &ContainerId) -> Called<Vec<Cidr>> {
        let path = routes::ip(container);
        let answer: Addresses = self.ask(Method::DELETE, &path, NOTHING).await?;
        Ok(answer.cidrs)
    }

    /// Wait until the address ring exists.
    pub async fn prime(&self) -> Called<()> {
        let path = routes::PRIME;
        self.call(Method::POST, path, Bytes::new(), Waits::Peers).await.map(drop)
    }

    /// Ensure that addresses can be allocated from a subnet; returns the pool that contains it.
    ///
    /// # Errors
    /// See [`CallError`](super::CallError); 409 if a pool lies inside the subnet.
    pub async fn add_pool(&self, subnet: Cidr) -> Called<Cidr> {
        let request = AddPool { subnet };
        let answer: Pool = self.ask(Method::PUT, routes::POOL, Some(&request)).await?;
        Ok(answer.pool)
    }

    /// Remove an unused pool from all peers, and wait for them.
    ///
    /// # Errors
    /// See [`CallError`](super::CallError); 404 if there is no such pool, 409 if it is in use.
    pub async fn remove_pool(&self, pool: Cidr) -> Called<()> {
        let body = emit(routes::POOL, Some(&RemovePool { pool }))?;
        let answered = self.call(Method::DELETE, routes::POOL, body, Waits::Peers);
        answered.await.map(drop)
    }
}
