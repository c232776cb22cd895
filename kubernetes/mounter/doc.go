// Package mounter serves the volumes of a machine from one process, which outlives the plugin that starts it.
//
// Each volume is an ordinary client (package client) with its own credentials and its own FUSE connection. They
// share the process, because a process for each would take several times the memory. The process runs under a
// keeper, as that of dfs mount does, so the mounts survive its crash:
//
//	plugin --control socket--> mounter <--connections--> keeper (fuse-watchdog)
//
// A Remote is the plugin's side, and Serve is the mounter's. They share a directory:
//
//	dfs-csi        the plugin's program, which the mounter runs, and executes again when it has changed
//	log            the output of the mounter; locked for as long as it or its keeper runs
//	resolv.conf    the plugin's name servers, for a mounter on the host
//	clients/NAME   the data directory of a client, with its Mount in mount.json
//
// # Versions
//
// A plugin upgrades the mounter that it finds. If that fails, the mounter keeps running, and may come to lag by
// dataformat.ClientLag releases. After a rollback of the chart it is the newer one. So the requests, mount.json and
// the state of an upgrade have no version, and never change incompatibly: a reader ignores the fields of a file that it
// does not know, and the requests follow the rules of package rpc. TestFirstRelease has their first encodings.
//
// # Guarantees
//
//   - Open files and locks stay valid when the plugin ends, and when the mounter is upgraded.
//   - If the mounter dies, the files that were open fail, and the mounts serve new calls after about a second.
//   - A client that is revoked or fenced does not disturb the others.
//   - Unmount succeeds only when the changes through the mount are durable, or the client has ended before.
package mounter
