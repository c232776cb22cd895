package devcluster

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	mathrand "math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"

	"golang.org/x/sys/unix"
)

// MaxNodes is the maximum size of a development cluster.
const MaxNodes = 16

// Node is one node or client mount of the cluster. Each kind is numbered from 1.
type Node struct {
	N      int
	Client bool
	Dir    string      // DIR/nodeN or DIR/clients/N
	Config node.Config // only Data and Mount for a client

	deployed string // the binary that Deploy started, which may speak another protocol than this program
}

// String returns "node N" or "client N".
func (n *Node) String() string {
	if n.Client {
		return fmt.Sprintf("client %d", n.N)
	}
	return fmt.Sprintf("node %d", n.N)
}

// ConfigPath returns the path of the node's configuration file.
func (n *Node) ConfigPath() string { return filepath.Join(n.Dir, "node.toml") }

// tempConfigPath returns the path to which the configuration is written before it is renamed.
func (n *Node) tempConfigPath() string { return n.ConfigPath() + ".tmp" }

// LogPath returns the path of the file that receives the node's standard output and error.
func (n *Node) LogPath() string { return filepath.Join(n.Dir, "log") }

// Cluster is an open cluster directory. It holds an exclusive lock until Close.
type Cluster struct {
	Dir     string
	Nodes   []*Node
	Clients []*Node
	lock    *os.File
}

// Options configures the cluster that Create sets up. Nodes must be between 1 and MaxNodes. The
// other fields are passed to node.Config, where zero values select the defaults.
type Options struct {
	Nodes    int
	Shards   int
	Replicas int
	Cache    time.Duration
	Soft     time.Duration
	Leases   string // it also applies to the clients of DeployClient
	Insecure bool

	RebuildAfter time.Duration

	// Configure, if set, may change the configuration of each node before Create writes it.
	Configure func(*node.Config)

	host string // of all nodes; empty for a random loopback address
}

// Open opens and locks the cluster in dir. It returns errs.NotFound if dir has no cluster, and
// errs.Busy if another command holds the lock.
func Open(dir string) (*Cluster, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "%s", dir)
	}
	c := &Cluster{Dir: dir}
	for n := 1; n <= MaxNodes; n++ {
		node, err := c.read(n)
		if errors.Is(err, fs.ErrNotExist) {
			break
		}
		if err != nil {
			return nil, err
		}
		c.Nodes = append(c.Nodes, node)
	}
	if len(c.Nodes) == 0 {
		err := errs.New(errs.NotFound, "there is no cluster in %s", dir)
		return nil, hint.Add(err, "dfs dev start %s", hint.Quote(dir))
	}
	c.findClients()
	return c, c.takeLock()
}

// node returns node n, configured like template but with its own ID and paths.
func (c *Cluster) node(n int, template node.Config) *Node {
	dir := filepath.Join(c.Dir, "node"+strconv.Itoa(n))
	template.ID = ids.NodeID(n)
	template.Data = filepath.Join(dir, "data")
	template.Mount = filepath.Join(c.Dir, "mnt"+strconv.Itoa(n))
	return &Node{N: n, Dir: dir, Config: template}
}

func (c *Cluster) read(n int) (*Node, error) {
	m := c.node(n, node.Config{})
	if _, err := os.Stat(m.ConfigPath()); err != nil {
		return nil, addDirHint(err)
	}
	var err error
	m.Config, err = datadir.ReadConfig(m.ConfigPath())
	return m, err
}

func addDirHint(err error) error {
	return hint.Add(err, "choose a directory where you may write, or run as the owner of this one")
}

// Create writes the directories and configuration files of a new cluster and locks it. The first
// Start founds the cluster. Create returns errs.NotEmpty unless dir is empty or missing.
func Create(dir string, o Options) (*Cluster, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "%s", dir)
	}
	c := &Cluster{Dir: dir}
	if err := c.plan(o); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, addDirHint(errs.Wrap(errs.IO, err, "create the cluster's directory"))
	}
	if err := c.takeLock(); err != nil {
		return nil, err
	}
	err = c.checkEmpty()
	if err == nil {
		err = c.writeConfigs()
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// checkEmpty checks that the cluster directory is empty. It first removes the leftovers of a Create
// that was killed before it finished the configuration files.
func (c *Cluster) checkEmpty() error {
	for n := 1; n <= MaxNodes; n++ {
		c.node(n, node.Config{}).removeIfUnused()
	}
	entries, err := os.ReadDir(c.Dir)
	if err != nil {
		return errs.Wrap(errs.IO, err, "read the cluster's directory")
	}
	if len(entries) > 0 {
		err := errs.New(errs.NotEmpty, "%s is not empty and has no cluster in it", c.Dir)
		return hint.Add(err, "choose a new directory: dfs dev start %s", hint.Quote(c.Dir+"/dfs"))
	}
	return nil
}

// removeIfUnused removes the node's directory if it holds at most the file that Create writes.
func (n *Node) removeIfUnused() {
	_ = os.Remove(n.tempConfigPath())
	entries, _ := os.ReadDir(n.Dir)
	text, _ := os.ReadFile(n.ConfigPath())
	if len(entries) == 1 && bytes.HasPrefix(text, []byte(configHeader)) {
		_ = os.Remove(n.ConfigPath())
	}
	_ = unix.Rmdir(n.Dir) // fails unless empty
}

// plan validates o and builds the node configurations in memory.
func (c *Cluster) plan(o Options) error {
	if o.Nodes < 1 || o.Nodes > MaxNodes {
		return config.ValidationErrors{fmt.Sprintf("nodes: %d is not between 1 and %d", o.Nodes, MaxNodes)}
	}
	host := cmp.Or(o.host, randomLoopback())
	addresses, err := freeAddresses(host, o.Nodes)
	if err != nil {
		return err
	}
	name := make([]byte, 4)
	rand.Read(name)
	for i, address := range addresses {
		n := c.node(i+1, node.Config{
			Cluster: "dev-" + hex.EncodeToString(name), Listen: address, Shards: o.Shards, Replicas: o.Replicas,
			Cache: config.Duration(o.Cache), Soft: config.Duration(o.Soft), Leases: o.Leases, Insecure: o.Insecure,
			RebuildAfter: config.Duration(o.RebuildAfter),
		})
		if o.Configure != nil {
			o.Configure(&n.Config)
		}
		c.Nodes = append(c.Nodes, n)
	}
	return c.Nodes[0].Config.Validate()
}

// writeConfigs writes the configuration files. The file of node 1 comes last, so that Open finds
// either all nodes or no cluster.
func (c *Cluster) writeConfigs() error {
	for _, n := range slices.Backward(c.Nodes) {
		if err := n.writeConfig(); err != nil {
			return err
		}
	}
	return nil
}

const configHeader = "# dfs dev starts the node with this file, and not with data/node.toml.\n"

// writeConfig atomically replaces the node's configuration file.
func (n *Node) writeConfig() error {
	text, err := n.Config.Encode()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(n.Dir, 0o700); err != nil {
		return errs.Wrap(errs.IO, err, "create the node's directory")
	}
	return smallfile.Replace(n.ConfigPath(), append([]byte(configHeader), text...))
}

// moveIfPortTaken gives n a new address if another program has taken its port. It tells each node
// as dfs node move does, so no node may be running.
func (c *Cluster) moveIfPortTaken(n *Node) error {
	l, err := net.Listen("tcp", n.Config.Listen)
	if err == nil {
		return l.Close()
	}
	if !errors.Is(err, unix.EADDRINUSE) {
		return nil // the node may run in another network namespace, and otherwise reports the error
	}
	addresses, err := freeAddresses(randomLoopback(), 1)
	if err != nil {
		return err
	}
	for _, other := range c.Nodes {
		err := membership.Move(other.Config.Data, n.Config.ID, addresses[0])
		if err != nil && !errors.Is(err, errs.NotFound) { // either node may have yet to join
			return err
		}
	}
	n.Config.Listen = addresses[0]
	return n.writeConfig()
}

// randomLoopback returns a random address in 127.0.0.0/8. On an address of its own, a stopped node
// is unlikely to lose its port, which its peers still dial, to another cluster or to an outgoing
// connection.
func randomLoopback() string {
	return net.IPv4(127, byte(1+mathrand.IntN(254)), byte(mathrand.IntN(256)), byte(1+mathrand.IntN(254))).String()
}

// freeAddresses returns n unused addresses on host. It stays below the ephemeral range, where the kernel
// could assign the same port to a process that listens on all addresses.
func freeAddresses(host string, n int) ([]string, error) {
	const low, high, tries = 17000, 32000, 1000
	var addresses []string
	for range tries {
		address := net.JoinHostPort(host, strconv.Itoa(low+mathrand.IntN(high-low)))
		l, err := net.Listen("tcp", address)
		if err != nil {
			continue
		}
		defer l.Close() // hold the port until all are found, to avoid duplicates
		addresses = append(addresses, address)
		if len(addresses) == n {
			return addresses, nil
		}
	}
	return nil, errs.New(errs.Unavailable, "cannot find %d free ports on %v between %d and %d", n, host, low, high)
}

// takeLock locks the cluster directory against other commands.
func (c *Cluster) takeLock() error {
	f, err := os.Open(c.Dir)
	if err != nil {
		return errs.Wrap(errs.IO, err, "open the cluster's directory")
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		err := errs.New(errs.Busy, "another dfs dev command is using %s", c.Dir)
		return hint.Add(err, "wait for it, then try again")
	}
	c.lock = f
	return nil
}

// Close releases the lock. The nodes keep running.
func (c *Cluster) Close() error { return c.lock.Close() }

// Select returns the nodes named by which: a node number, "clientN", or "all" for all nodes and
// clients. It returns errs.Invalid for anything else.
func (c *Cluster) Select(which string) ([]*Node, error) {
	if which == "all" {
		return c.All(), nil
	}
	for _, n := range c.Clients {
		if which == filepath.Base(n.Config.Mount) {
			return []*Node{n}, nil
		}
	}
	n, err := strconv.Atoi(which)
	if err != nil || n < 1 || n > len(c.Nodes) {
		err := errs.New(errs.Invalid, "%q is not a node number between 1 and %d", which, len(c.Nodes))
		return nil, hint.Add(err, "dfs dev status %s", hint.Quote(c.Dir))
	}
	return c.Nodes[n-1 : n], nil
}
