// Package identity authenticates the nodes of a cluster. It implements the cluster's certificate
// authority (CA), node certificates and join tokens. It opens neither files nor connections;
// storage and transport are up to the caller.
//
//   - An Authority is a self-signed Ed25519 certificate and its key. Its Fingerprint identifies the
//     cluster, so two clusters with the same name cannot be confused.
//   - A node certificate is signed by the CA and serves as both client and server certificate. Its
//     only subject alternative name is dfs:///CLUSTER/NODE/ADMITTED, where ADMITTED is the time of
//     the node's admission in Unix seconds. A replacement for a lost node has the same ID and a
//     later admission time.
//   - A Token, printed by "dfs token create", admits one node. It holds the fingerprint, node
//     addresses, an expiry time and a random ID, and is signed by the CA.
//
// # Protocols
//
// Links between nodes use mutual TLS 1.3 with ALPN "dfs-link/1". A joining node connects to the
// same port with ALPN "dfs-join/1". The member presents its own certificate and the CA's, which the
// joiner checks against the fingerprint in the token. The joiner has no certificate yet and
// authenticates with the token:
//
//	joiner  sends JoinRequest{token, certificate request, address, nonce}
//	member  connects to the address, where the joiner must reply with the nonce
//	        claims the token through the replicated log; the first claim wins
//	        sends JoinReply{node ID, certificate, CA, configuration}, or an error
//
// Package membership makes and serves that call.
//
// A client mount connects to the same port with ALPN "dfs-client/1". It verifies the node as a
// joiner does, and presents a self-signed certificate, which only proves possession of its key. The
// cluster's registry says which keys are clients and what they may do. The CA thus signs nothing
// for a client, and a client has nothing to renew.
//
// Programs that start from a list of addresses obtain their tokens with ALPN "dfs-secret/1". Both ends
// present a certificate for the key that they derive from a shared Secret.
//
// # The CA key
//
// Every node has the CA key, which it receives over TLS in the join response. Any surviving node
// can therefore create tokens and admit nodes, and each node renews its own certificate
// automatically when a third of its lifetime remains.
//
// In return, an attacker who compromises one node can issue certificates. Such an attacker can
// already read and modify the whole filesystem as that node. However, removing the node does not
// revoke the key, so after a compromise (as opposed to a hardware loss), create a new cluster and
// copy the files.
//
// # Invariants
//
//	ID1  A certificate is accepted only if the cluster's CA issued it to a node, it is within its
//	     validity period, and the peer has proved possession of its key. The CA certificate is not a
//	     valid node certificate.
//	ID2  Of two certificates for one node ID, the one with the later admission time wins. A node
//	     that has seen the later one rejects the earlier one.
//	ID3  A token admits one key, regardless of the node that receives it. The claim is durable in
//	     the replicated log before the response is sent, and later requests with another key are
//	     rejected. If the response is lost, the same key may retry at any node.
//	ID4  The token state that nodes store cannot be used to join. It records only which key claimed
//	     each used token.
//	ID5  Untrusted input (tokens, requests, responses, certificates) is either parsed or rejected.
//	     It never causes a panic or is buffered beyond its size limit.
//	ID6  A client's certificate is not a valid node certificate, and a client token does not admit
//	     a node.
package identity
