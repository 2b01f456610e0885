//! Pagination traits shared by clients and servers, and a client helper that fetches all pages of a
//! list.

use std::future::Future;

use tonic::Status;
use tonic::transport::Channel;

use crate::error::ApiError;
use crate::fleet_client::FleetClient;
use crate::v1;

/// Maximum number of rows per page.
pub const ROWS_MAX: u64 = 1000;

/// A request for one page of a list.
pub trait PageRequest: prost::Message + Clone {
    /// Returns the page size and token.
    fn page(&self) -> (u64, &str);
    /// Sets the page size and token.
    fn set_page(&mut self, size: u64, token: String);
    /// Returns a copy with only the fields that filter and sort the rows.
    fn question(&self) -> Self;
}

/// A response with one page of a list.
pub trait PageResponse: Sized {
    /// Returns the next page's token, which is empty on the last page.
    fn next_token(&self) -> &str;
    /// Appends the next page's rows. `read` and other non-list fields keep their values from the
    /// first page.
    fn append(&mut self, next: Self);
}

macro_rules! paged {
    ($( $request:ident $(without $other:ident)?, $response:ident: $($rows:ident),+; )*) => {$(
        impl PageRequest for v1::$request {
            fn page(&self) -> (u64, &str) {
                (self.page_size, &self.page_token)
            }

            fn set_page(&mut self, size: u64, token: String) {
                (self.page_size, self.page_token) = (size, token);
            }

            fn question(&self) -> Self {
                let mut question = self.clone();
                question.set_page(0, String::new());
                $( question.$other = false; )?
                question
            }
        }

        impl PageResponse for v1::$response {
            fn next_token(&self) -> &str {
                &self.next_page_token
            }

            fn append(&mut self, next: Self) {
                $( self.$rows.extend(next.$rows); )+
                self.next_page_token = next.next_page_token;
            }
        }
    )*};
}

paged! {
    ListClustersRequest without stale, ListClustersResponse: clusters;
    ListClusterStatusesRequest without stale, ListClusterStatusesResponse: clusters;
    ListClusterHistoriesRequest without stale, ListClusterHistoriesResponse: clusters;
    ListFindingsRequest without stale, ListFindingsResponse: findings;
    ListHoldsRequest without stale, ListHoldsResponse: holds;
    ListEnrolmentsRequest without stale, ListEnrolmentsResponse: parties, tokens, waiting;
    GetKeyStatusRequest without stale, GetKeyStatusResponse: clusters, owed;
    GetAuthorityRequest, GetAuthorityResponse: left;
}

impl FleetClient {
    /// Fetches all pages of a list and merges them into one response. Each page is requested with
    /// [`Self::call`], so pages may come from different coordinators.
    pub async fn all_pages<Q, A, F, Fut>(
        &self,
        what: &str,
        mut request: Q,
        call: F,
    ) -> Result<A, ApiError>
    where
        Q: PageRequest,
        A: PageResponse,
        F: Fn(Channel, Q) -> Fut,
        Fut: Future<Output = Result<tonic::Response<A>, Status>>,
    {
        request.set_page(ROWS_MAX, String::new());
        let mut all: A = self.call(what, |channel| call(channel, request.clone())).await?;
        while !all.next_token().is_empty() {
            request.set_page(ROWS_MAX, all.next_token().to_owned());
            all.append(self.call(what, |channel| call(channel, request.clone())).await?);
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_appended() {
        let page = |names: &[&str], token: &str, total_size| v1::ListClustersResponse {
            clusters: Vec::from_iter(
                names
                    .iter()
                    .map(|name| v1::Cluster { name: (*name).to_owned(), ..Default::default() }),
            ),
            next_page_token: token.to_owned(),
            total_size,
            read: None,
        };
        let mut all = page(&["a"], "1", Some(3));
        all.append(page(&["b"], "2", Some(3)));
        assert_eq!(all, page(&["a", "b"], "2", Some(3)));
    }
}
