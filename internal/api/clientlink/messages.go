package clientlink

import (
	"crypto/ed25519"
	"strings"
	"time"
	"unicode"

	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/linux/clock"
	"dfs/internal/rpc"
)

// Action says what a Hello asks for.
type Action string

// The actions of a Hello.
const (
	Enroll Action = "enroll" // redeem Hello.Token for the client's key; the node then hangs up
	Mount  Action = "mount"  // start a new incarnation with this node as its home
	Link   Action = "link"   // add a connection to Hello.Incarnation
	Call   Action = "call"   // open a session for a program that calls objects; see Conn.Stream

	// The actions of an issuer, whose token is in Hello.Token. Both concern the clients that Hello.Order describes, and
	// the node then hangs up.
	Issue    Action = "issue"    // create a client token, and return it in Welcome.Token
	Withdraw Action = "withdraw" // revoke the clients, and delete their tokens
)

// UsesToken reports whether the sender proves its rights with Hello.Token, and not as a client.
func (a Action) UsesToken() bool { return a == Enroll || a == Issue || a == Withdraw }

// An Order describes the clients that an issuer admits or revokes.
type Order struct {
	// Path is the directory that confines them, relative to that of the issuer. It must exist.
	Path string
	// Label is a text by which the issuer tells its clients apart, such as the name of a machine. A directory
	// has one client for each label, so a new one revokes its predecessor.
	//
	// Only for Withdraw may it be "". It then selects all clients of the directory, whoever has admitted them, which
	// is not allowed for the issuer's own directory.
	Label string
	// ReadOnly and Manager are for Issue; see Grant.
	ReadOnly, Manager bool
	// Requires, unless it is "", is a directory like Path without which Issue fails with errs.NotPermitted.
	// Whoever removes it and then withdraws the label can be sure that no request in flight admits another client.
	Requires string
}

// The requests of a mount. A node also serves mountcall.Overview and mountcall.Watch, which the mount
// passes on.
const (
	// Attach makes the node the client's home.
	Attach rpc.Method[rpc.None, rpc.None] = "attach"
	// Detach ends the mount and releases its locks.
	Detach rpc.Method[rpc.None, rpc.None] = "detach"
	// Fence fences a lock holder. It fails with errs.NotPermitted unless the holder is silent.
	Fence rpc.Method[Holder, rpc.None] = "fence"
	// ReportLosses gives the home the losses of the mount, for its status and its metrics. The home keeps only the
	// latest report, and only for as long as the connection lasts.
	ReportLosses rpc.Method[control.Losses, rpc.None] = "report-losses"
)

// A Holder is a mount that holds locks.
type Holder struct {
	ID          ids.NodeID
	Incarnation uint32
}

// Hello is the first message of a connection.
type Hello struct {
	Build   dataformat.Build // see rpc.BuildOf
	Action  Action
	Cluster string
	// To is the node that the client wants, or 0 for any. Another node must refuse, or the connection
	// would replace the one that the client has to it.
	To ids.NodeID
	// Authority is the one by which the client has verified the node.
	Authority identity.Fingerprint
	// Key identifies the client. The node sets it from the TLS handshake, whatever the client has sent.
	Key    ed25519.PublicKey
	Token  string
	Client ids.NodeID // 0 if Action.UsesToken
	// Incarnation is the current one for Link, and the last one of this Directory for Mount.
	Incarnation uint32
	// Keep, for Mount, is the Welcome.Mount of a mount that has survived a live upgrade, or 0. The new
	// incarnation then inherits its locks. The node refuses with errs.Fenced if that mount has ended.
	Keep uint32
	// Directory identifies the client's data directory, as opposed to a copy of it.
	Directory string
	// Nonce is the same in all attempts of one Mount, which makes them idempotent.
	Nonce string
	Name  string // HOST:MOUNTPOINT or HOST:PROGRAM, for display only
	// Program says that Enroll is for a client that calls objects. A token for the other kind of
	// client is refused, and stays unused.
	Program bool
	Order   Order `cbor:",omitzero"`
	// Landmark is the latest one of the root group that the client has received, or zero.
	Landmark landmark.Landmark `cbor:",omitzero"`
}

// MaxName is the maximum length of Hello.Name, Directory, Nonce and Order.Label in bytes.
const MaxName = 256

// Check returns errs.Invalid for invalid fields.
func (h *Hello) Check() error {
	switch {
	case !h.Action.UsesToken() && h.Action != Mount && h.Action != Link && h.Action != Call,
		!h.Action.UsesToken() && !h.Client.IsClient(),
		len(h.Key) != ed25519.PublicKeySize,
		max(len(h.Name), len(h.Directory), len(h.Nonce), len(h.Order.Label)) > MaxName,
		!identity.ValidCluster(h.Cluster), strings.ContainsFunc(h.Name+h.Order.Label, unicode.IsControl):
		return errs.New(errs.Invalid, "malformed handshake message")
	}
	return nil
}

// Welcome answers a Hello. A node that refuses sends an error instead, and hangs up. The kind of
// the error tells the client how to proceed:
//
//	errs.AccessDenied  the token or key is not valid, or no longer
//	errs.Fenced        the incarnation has ended
//	errs.RolledBack    the cluster lacks Hello.Landmark
//	errs.Busy          another mount uses the same credentials
//	errs.NotSupported  the client's release is too old or too new for the cluster
//	errs.Unavailable   this node cannot tell; try again or try another
type Welcome struct {
	Node        ids.NodeID
	Clock       hlc.Timestamp // the node's clock.Clock.Time
	ClockReport clock.Report
	MaxSkew     time.Duration
	Shards      int
	Format      dataformat.Format // the active format, as far as the node knows
	Client      ids.NodeID
	Incarnation uint32
	Mount       uint32 // the incarnation that made the mount, which owns its locks
	Grant       Grant
	Trust       identity.Trust
	Token       string            `cbor:",omitempty"` // the result of Issue
	Landmark    landmark.Landmark // of the root group
}

// A Grant limits what a client may do. The zero value allows a mount of the whole filesystem.
type Grant struct {
	ReadOnly bool    `json:"read_only,omitempty"`
	Root     ids.Ino `json:"root,omitempty"` // the directory that confines the client, or 0
	Path     string  `json:"path,omitempty"` // the path of Root when the token was created
	// Objects, unless it is empty, makes the client a program that may call these objects and mount
	// nothing. Each is a name, in which * stands for any text.
	Objects []string `json:"objects,omitempty"`
	// Manager lets a confined client set the quotas and the protected snapshots of the directories below its root,
	// though not those of the root itself.
	Manager bool   `json:"manager,omitempty"`
	Label   string `json:"label,omitempty"` // see Order
}

// IsTenant reports whether an issuer has admitted the client, and not as a manager. The root user of a tenant is not
// the directory's administrator, so it cannot change how long history is kept.
func (g *Grant) IsTenant() bool { return g.Label != "" && !g.Manager }

// IsProgram reports whether the grant is for calling objects, and not for a mount.
func (g *Grant) IsProgram() bool { return len(g.Objects) > 0 }

// Cluster is what a client needs to know about the cluster. Its home node sends it after each
// change.
type Cluster struct {
	Nodes   []identity.Peer
	Members []ids.NodeID // nodes and attached clients, ascending
	Silent  []ids.NodeID // nodes whose locks may be revoked
	// LastClient is the highest client ID. A client up to it is silent unless it is in Members.
	LastClient ids.NodeID
	Trust      identity.Trust
}
