// Package service runs one copy of a replicated server: dfs replicate.
//
//	clients --> front --> stream of the service --> order.Core --> interpose.Server
//	   ^          |        (all copies read it)                          |
//	   +----------+------------ replies to this copy's clients ----------+
//
// There is no primary. Every copy accepts clients and appends what they send to the stream. Every
// copy executes the whole stream, reads included, and answers its own clients from its own server.
// Package order decides what the entries mean, and package interpose makes the server
// deterministic.
//
// A copy works in terms. In each it joins the stream, catches up, becomes ready and serves. The
// term ends if the node restarts or is cut off, or if the server dies or diverges. That closes the
// copy's clients. The next term continues with the same server if it is intact, and otherwise
// rebuilds it from the last snapshot.
//
// Snapshots are checkpoints (checkpoint.go), except when an operator restarts the servers or stops
// the last copy (epoch.go). Export and the replacement of the command also run terms, but serve no
// clients.
//
// # Invariants
//
//	SV1  A client gets a reply only after every replica of the stream has its request, and with
//	     Config.Sync only after that is durable. Clients at all copies see one linearizable server.
//	SV2  A copy recovers from the loss of its server or its node. If it cannot, it ends with an
//	     error that says what to do.
//	SV3  A copy that is catching up, cut off or stalled closes its clients and refuses new ones. It
//	     delays neither the other copies nor the filesystem.
//	SV4  A snapshot replaces the log only after a server has loaded it, and has saved its data
//	     from it if it is a checkpoint.
//	SV5  Closing a connection discards no reply that was produced for a client that reads.
//	SV6  The memory for a client's requests and replies is bounded, whatever their size.
//	SV7  All copies run the same program with the same arguments, and another program never replays
//	     their input unless the operator forces that.
//	SV8  A copy that has diverged serves no client until its state is that of the others again.
//	SV9  An import creates a service with all of its data, or none.
package service
