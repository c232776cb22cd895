package replicated

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/embedded"
	"dfs/internal/streams/socket"
)

// Config configures an embedded node. With only Dir, the node stands alone and needs no port. With
// Listen, Peers and Secret, it forms a cluster with the programs at those addresses. Alternatively, it
// founds a cluster with Listen and Create, and joins one with Listen and Token. Once Dir has a node,
// Start restarts that, so a program passes the same Config each time, apart from Create.
//
// A node of a cluster stores its settings in Dir/node.toml, where more can be added; see dfs node
// --help. Fields that are set here override them. The settings mount and memory are ignored.
type Config struct {
	// Dir is the data directory, which Start creates if necessary. The dfs command accepts it as
	// --data, and dfs node can run it in place of the program.
	Dir string
	// Listen is the host:port on which the node accepts other nodes, with mutual TLS. A node that was
	// created without it cannot become part of a cluster. With the port 0, a new node picks a free
	// one, and keeps it when it restarts.
	Listen string
	// Advertise is the host:port that other nodes dial, if that differs from Listen.
	Advertise string
	// Token comes from [Node.Token], [Node.Replace] or the dfs command. It is used only while Dir has no
	// node, and may have expired afterwards. One from Replace can be combined with Peers.
	Token string
	// Create founds a new cluster with this node as its first. Set it for that one start only, for
	// example from a flag: Start refuses it once Dir has a node. A program that always set it would
	// found a second cluster after losing Dir, and every lock would have two owners. A node that has
	// lost Dir needs a Token from another, like a new one.
	// If Dir has a node that was created without Listen, the cluster continues its objects.
	Create bool
	// Peers lists the host:port of every node, in any order, including Advertise or else Listen. Secret
	// is a password of at least 16 bytes, which should be random. All programs pass the same Peers and
	// Secret at every start, in place of Create and Token, and may start in any order.
	//
	// They found the cluster only when all of them are running and none has a node. A program with an
	// empty Dir otherwise joins once the others have a quorum, in place of the node that had its address.
	Peers  []string
	Secret string

	// Cluster is the name of a new cluster; default "dfs". Replicas is the number of nodes on which a
	// new cluster stores each log, from 1 to 16; default 3. A node that joins ignores both.
	Cluster  string
	Replicas int
	// Zone is the node's failure domain, such as its rack. Logs are stored in different zones.
	Zone string
	// Fabric is "verbs" for links over RDMA, which are not encrypted, and need a program that is built
	// with cgo and the tag verbs. With "tcp" or by default, encrypted links use TCP.
	Fabric string
	// Metrics is the host:port of a Prometheus endpoint; default none.
	Metrics string
	// Logger receives the log of the node and its objects. By default nothing is logged.
	Logger *slog.Logger
}

// Start runs a node in this program until [Node.Close]. ctx limits only the call. The node is a full
// member of its cluster, which may also have ordinary dfs nodes. It mounts nothing, handles no
// signals and changes no setting of the process, and a program may run several.
//
// Start waits until a new node serves. It does not wait for other nodes when it restarts one; calls on
// objects do that. It fails with [ErrInvalid] for a mistake in c, and with [ErrBusy] if another node
// is running in c.Dir. If a join is interrupted, repeat it with the same Config.
//
// With Peers, Start waits for the other programs while Dir has no node, and until the data has enough
// replicas. If ctx ends first, the error says which it is waiting for. It fails with [ErrInvalid] if at
// least half of them have other Peers or another Secret, or if Peers lacks half of the cluster. It
// fails with [ErrLost] if the lost directory had the only copy of some data; see [Node.Replace].
func Start(ctx context.Context, c Config) (*Node, error) {
	inner, err := embedded.Start(ctx, embedded.Config(c))
	if err != nil {
		return nil, nodeError(ctx, "start", err)
	}
	n := newNode(inner.Dial, c.Logger, func() error { return nodeError(context.Background(), "node", inner.Stop()) })
	n.id = int(inner.ID)
	n.dir = inner.Dir
	go func() {
		<-inner.Done()
		if err := inner.Err(); err != embedded.ErrStopped {
			n.log.Error("the node has failed", "node", n.id, "err", err)
			n.end(nodeError(context.Background(), "node", err))
		}
		n.end(ErrClosed)
		n.objects.Close()
	}()
	return n, nil
}

// Connect uses the node that is running in a data directory on this machine, whether that is dfs node
// or another program. The caller must be its user or root. ctx limits only the call.
//
// Connect fails if no node is running there. If the node stops later, calls wait until it is back, and
// the program then hosts its objects again. Nothing is logged.
func Connect(ctx context.Context, dataDir string) (_ *Node, err error) {
	defer func() { err = nodeError(ctx, "connect", err) }()
	if dataDir == "" {
		return nil, errs.New(errs.Invalid, "no data directory is given")
	}
	if dataDir, err = filepath.Abs(dataDir); err != nil {
		return nil, err
	}
	status, err := control.GetStatus(ctx, dataDir)
	if err != nil {
		return nil, err
	}
	if status.Client != nil {
		return nil, errs.New(errs.Invalid, "%s belongs to a client mount; name the data directory of a node", dataDir)
	}
	n := newNode(socket.Dialer(dataDir), nil, func() error { return nil })
	n.id = int(status.Node)
	n.dir = dataDir
	return n, nil
}

// ID returns the node's number in its cluster, from 1, as dfs status shows it, or 0 after [Dial].
func (n *Node) ID() int { return n.id }

// Done returns a channel that is closed when n is closed, or when an embedded node has stopped for
// good: its disk has failed, or it was removed from its cluster. It is also closed when a client from
// [Dial] is revoked. The objects of n are then unusable.
func (n *Node) Done() <-chan struct{} { return n.life.Done() }

// Err returns nil until Done is closed, and then the error with which the node has failed, or
// [ErrClosed].
func (n *Node) Err() error { return context.Cause(n.life) }

// nodeError is callError for the errors of a node, which may come with advice.
func nodeError(ctx context.Context, what string, err error) error {
	if advice := hint.Of(err); advice != "" {
		err = fmt.Errorf("%w (hint: %s)", err, advice)
	}
	return callError(ctx, what, err)
}
