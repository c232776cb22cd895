// Package identity authenticates the nodes of a cluster. It implements the cluster's certificate
// authority (CA), node certificates and join tokens. It opens neither files nor connections;
// storage and transport are up to the caller.
//
//   - An Authority is a self-signed Ed25519 certificate and its key. The Fingerprint of the first
//     one identifies the cluster, so two clusters with the same name cannot be confused.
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
// # Rotation
//
// In return, every node's disk holds that key. A rotation replaces it, and the keys of all nodes. It
// defends against an attacker who has read the data directory of one node, and so has the CA key, that
// node's key and its logs. The attacker can issue any certificate or join token, and reach every port.
// What the attacker lacks is the keys of the other nodes and of the clients, so those take the place of
// certificates. The Ring, a value in the registry, records their public halves from the time of joining.
//
//	Begin       The operator vouches for the nodes that are down. Nodes stop admitting others, and
//	            close the links that do not end at a recorded key.
//	Contribute  Each node stores a new key, and signs an Offer of it with its old one.
//	Advance     The leader generates an authority, drafts its Charter, and seals its key for each offer.
//	Contribute  Each node checks that it can unseal that key, and endorses the charter with its old one.
//	Advance     The leader puts the charter in force. Each node switches to the new keys, and has its
//	            peers confirm under them that the open links are theirs.
//
// Each step is one atomic change of the ring, so any node can continue after a crash. Begin discards a
// rotation that is not in force yet, which also merges two that run at once.
//
// A node or a client that meets an unknown authority asks for the charters (ALPN "dfs-keys/1"), and
// follows those that the nodes it knows have endorsed. A node then gets the CA key on proof of its
// recorded key, and replaces that too. This needs no quorum, because the quorum may need that node.
//
// These are the limits:
//
//   - What the attacker has done before Begin stays, such as joining as a node.
//   - While the disk's node is a member, the attacker has a recorded key and can race that node. If the
//     attacker wins, the node is locked out and says so. Removing the node first leaves no race.
//   - A party that has not heard of the rotation still trusts the old key. It asks the nodes that it
//     knows when it starts, but an attacker who can cut it off from them can pose as its cluster.
//   - A client that knows only one node has only that node's word for the next authority.
//   - A Secret belongs to the programs. If it was on the disk, their operator must change it first.
//
// # Invariants
//
//	ID1  A certificate is accepted only if the cluster's CA issued it to a node, it has not
//	     expired, and the peer has proved possession of its key. The CA certificate is not a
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
//	ID7  The key of a new authority is sealed only for a key that a member's recorded key has signed.
//	ID8  A party follows a charter only if most of the other nodes that it knows have endorsed it, and
//	     at least two if it knows two, or if the operator has named the authority.
//	ID9  A node contributes to a rotation only while all its links end at recorded keys, and is done
//	     only when all end at keys that the new authority has certified.
package identity
