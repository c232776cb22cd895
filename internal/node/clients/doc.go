// Package clients is a node's side of client mounts: it issues and redeems tokens, authenticates
// connections, passes their requests to the router, and tracks which clients are alive.
//
// The registry has a record for each token and each client. A client's record holds the hash of its
// key, its grant, its latest incarnation and its state:
//
//	unmounted --mount--> mounted --a lease of silence--> expired
//	    ^                 |   ^                            |
//	    +-----detach------+   +------attach or mount-------+
//
// A mounted client has a home node, which watches its heartbeats and sends it what it needs to know
// about the cluster. The record is written only when the state or the home changes. If the home
// leaves the view, the client attaches to another node, and the leader expires a client that does
// not.
//
// Only mounted clients count as members, for which unlinked files are kept. The others are silent:
// their locks may be revoked after they have been fenced.
//
// A client whose grant names objects is a program, which calls them (programs.go). It holds no locks, so
// it has no incarnations and no home, and its record changes only when it is revoked.
//
// An issuer, such as the Kubernetes driver, has a token with which it admits and revokes the clients of a
// directory tree (issuers.go). Its clients come and go with pods, so the leader deletes the record of a client a
// day after it was revoked.
//
// # Invariants
//
//	CN1  A client token admits one key, at any node, and only until it expires or is revoked. A join
//	     token admits no client.
//	CN2  A connection is served only with the grant in the registry, for the key and the latest
//	     incarnation of a client that is neither revoked nor fenced. An incarnation inherits the mount
//	     of its predecessor only under the same condition.
//	CN3  At most one mount uses a client's credentials. A new one ends the connections of the
//	     previous one.
//	CN4  A client expires after a lease of silence, not counting time without a quorum.
//	CN5  A client can have only a silent lock holder fenced, and only an incarnation that has
//	     existed.
//	CN6  A program cannot mount, and a mount cannot call objects. No request of a program is accepted
//	     once Revoke has returned.
//	CN7  An issuer admits and revokes only clients that are confined to its directory or to one below, and only
//	     until its token expires or is revoked. A withdrawn token leaves no client behind. Once a client is
//	     enrolled, no earlier one with its directory and its label has access.
//	CN8  A client is served only if the root group has the latest landmark that the client has received, or the
//	     operator has given that up.
//	CN9  A client or an issuer is charged for each request that makes this node write in its own name, and the
//	     charges are bounded (charges.go). The groups charge for the operations of a mount themselves.
package clients
