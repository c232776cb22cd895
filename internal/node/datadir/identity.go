package datadir

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/pelletier/go-toml/v2"
	"golang.org/x/sys/unix"

	"dfs/internal/host/config"
	"dfs/internal/host/smallfile"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/systemd"
)

// Identity is the content of the identity file, which ties a data directory to one node of one
// cluster. It is written when the directory is created. Later, only Dir.Promise changes it.
type Identity struct {
	Format   dataformat.Format `toml:"format"` // see Dir.Promised
	Cluster  string            `toml:"cluster"`
	Node     ids.NodeID        `toml:"node"`
	Members  []ids.NodeID      `toml:"members"` // when the directory was created
	Shards   int               `toml:"shards"`
	Replicas int               `toml:"replicas"`
	Created  time.Time         `toml:"created"`

	// The remaining fields are empty for a standalone node.
	Authority string            `toml:"authority,omitempty"` // see identity.Authority.Origin
	Addresses map[string]string `toml:"addresses,omitempty"` // addresses of Members
	Insecure  bool              `toml:"insecure,omitempty"`  // links are not encrypted
}

// NewIdentity returns the identity of a new standalone node.
func NewIdentity(c config.Config) Identity {
	return Identity{
		Format:   dataformat.Current,
		Cluster:  c.Cluster,
		Node:     c.ID,
		Members:  []ids.NodeID{c.ID},
		Shards:   cmp.Or(c.Shards, config.DefaultShards),
		Replicas: cmp.Or(c.Replicas, config.DefaultReplicas),
		Created:  time.Now().UTC(),
	}
}

// Nodes returns the cluster configuration at the time the directory was created.
func (id Identity) Nodes() []identity.Peer {
	var nodes []identity.Peer
	for _, n := range id.Members {
		nodes = append(nodes, identity.Peer{Node: n, Addr: id.Addresses[strconv.Itoa(int(n))]})
	}
	return nodes
}

// Standalone reports whether the node has no address, as dfs up creates it. A standalone node accepts
// no connections, so it has no keys.
func (id Identity) Standalone() bool { return id.Authority == "" }

// writeIdentity atomically writes the identity file.
func writeIdentity(dir string, id Identity) error {
	text, err := toml.Marshal(id)
	if err != nil {
		return errs.Wrap(errs.Invalid, err, "encode identity")
	}
	text = append([]byte("# Identity of this data directory. Do not edit.\n"), text...)
	return smallfile.Replace(filepath.Join(dir, identityName), smallfile.WithChecksum(text))
}

// ReadIdentity reads and verifies the identity file. It fails with errs.NotFound if dir is not a
// data directory, and with errs.NotSupported if this binary does not support its format.
func ReadIdentity(dir string) (Identity, error) {
	path := filepath.Join(dir, identityName)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return Identity{}, missingIdentity(dir)
	}
	if err != nil {
		return Identity{}, errs.Wrap(errs.IO, err, "read the identity of the data directory")
	}
	var id Identity
	err = toml.NewDecoder(bytes.NewReader(text)).Decode(&id)
	// The identity of another format may have other fields and no checksum. A checksum that fails means
	// that the number cannot be trusted.
	_, intact := smallfile.CheckedText(text)
	hasChecksum := bytes.HasPrefix(text, []byte(smallfile.ChecksumPrefix))
	unsupported := dataformat.Self().CheckOpens("data directory "+dir, id.Format)
	if id.Format > 0 && unsupported != nil && (intact || !hasChecksum) {
		return Identity{}, unsupported
	}
	if !intact || err != nil || unsupported != nil {
		return Identity{}, damagedIdentity(dir, "is damaged")
	}
	if err := id.verify(dir); err != nil {
		return Identity{}, err
	}
	return id, nil
}

// Check fails if the configuration contradicts the identity (ND2).
func (id Identity) Check(c config.Config) error {
	switch {
	case !id.Standalone() && c.Listen == "":
		err := errs.New(errs.Invalid, "data directory %s belongs to node %d of cluster %q, which needs an address to listen on",
			c.Data, id.Node, id.Cluster)
		return hint.Add(err, "start it with: %s", systemd.Local.Start(c.Data))
	case id.Standalone() && c.Listen != "":
		err := errs.New(errs.Invalid, "the node in %s is standalone, and has no certificate with which to listen", c.Data)
		return hint.Add(err, "make it the first node of a cluster: dfs init --data %s --listen %s",
			hint.Quote(c.Data), hint.Quote(c.Listen))
	case id.Cluster != c.Cluster:
		err := errs.New(errs.Invalid, "data directory %s belongs to cluster %q, the configuration says %q",
			c.Data, id.Cluster, c.Cluster)
		return hint.Add(err, "choose another data directory, or the configuration of that cluster")
	case id.Node != c.ID:
		err := errs.New(errs.Invalid,
			"data directory %s belongs to node %d of cluster %q, the configuration says node %d",
			c.Data, id.Node, id.Cluster, c.ID)
		return hint.Add(err, "choose another data directory, or the configuration of that node")
	case id.Insecure && !c.Insecure:
		err := errs.New(errs.Invalid, "cluster %q was created with unencrypted links", id.Cluster)
		return hint.Add(err, "insecure = true   (or --insecure), if the network is trusted")
	case !id.Standalone() && c.Insecure && !id.Insecure:
		err := errs.New(errs.Invalid, "the links of cluster %q are encrypted: a single node cannot opt out", id.Cluster)
		return hint.Add(err, "remove insecure; to create a cluster without encryption: dfs init --insecure")
	case c.Shards != 0 && id.Shards != c.Shards:
		err := errs.New(errs.Invalid, "data directory %s was made with %d shards, the configuration says %d",
			c.Data, id.Shards, c.Shards)
		return hint.Add(err, "shards = %d", id.Shards)
	case c.Replicas != 0 && id.Replicas != c.Replicas:
		err := errs.New(errs.Invalid, "data directory %s was made with %d replicas, the configuration says %d",
			c.Data, id.Replicas, c.Replicas)
		return hint.Add(err, "replicas = %d", id.Replicas)
	}
	return nil
}
