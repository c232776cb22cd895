package clientlink

import (
	"crypto/ed25519"
	"strings"
	"time"
	"unicode"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
)

// Format is the version of the protocol, including the messages of package router.
const Format = dataformat.Current

// Action says what a Hello or a Request asks for.
type Action string

// The actions of a Hello.
const (
	Enroll Action = "enroll" // redeem Hello.Token for the client's key; the node then hangs up
	Mount  Action = "mount"  // start a new incarnation with this node as its home
	Link   Action = "link"   // add a connection to Hello.Incarnation
)

// The actions of a Request.
const (
	Attach Action = "attach" // make this node the client's home
	Detach Action = "detach" // end the mount and release its locks
	Fence  Action = "fence"  // fence a silent lock holder
	Survey Action = "survey" // describe the cluster in Reply.Overview
	Watch  Action = "watch"  // read the change feed
)

// Hello is the first message of a connection.
type Hello struct {
	Format  int    `json:"format"`
	Action  Action `json:"action"`
	Cluster string `json:"cluster"`
	// Key identifies the client on a plain connection. With TLS, the handshake does.
	Key    ed25519.PublicKey `json:"key,omitempty"`
	Token  string            `json:"token,omitempty"`
	Client ids.NodeID        `json:"client,omitempty"` // 0 for Enroll
	// Incarnation is the current one for Link, and the last one of this Directory for Mount.
	Incarnation uint32 `json:"incarnation,omitempty"`
	// Directory identifies the client's data directory, as opposed to a copy of it.
	Directory string `json:"directory,omitempty"`
	// Nonce is the same in all attempts of one Mount, which makes them idempotent.
	Nonce string `json:"nonce,omitempty"`
	Name  string `json:"name,omitempty"` // HOST:MOUNTPOINT, for display only
	// Node is set if the client is the stand-in of a node, which serves that node's mount during a repair.
	// It has the node's key, and presents the node's DER-encoded Certificate instead of a token.
	Node        ids.NodeID `json:"node,omitempty"`
	Certificate []byte     `json:"certificate,omitempty"`
}

// MaxName is the maximum length of Hello.Name, Directory and Nonce in bytes.
const MaxName = 256

// Check returns errs.NotSupported for another format, and errs.Invalid for invalid fields.
func (h *Hello) Check() error {
	switch {
	case h.Format != Format:
		err := errs.New(errs.NotSupported, "the client uses data format %d, the node uses %d", h.Format, Format)
		return hint.Add(err, "use the same version of dfs on both; see: dfs version")
	case h.Action != Enroll && h.Action != Mount && h.Action != Link,
		h.Action != Enroll && !h.Client.IsClient(),
		len(h.Key) != ed25519.PublicKeySize,
		max(len(h.Name), len(h.Directory), len(h.Nonce)) > MaxName || !identity.ValidCluster(h.Cluster),
		strings.ContainsFunc(h.Name, unicode.IsControl):
		return errs.New(errs.Invalid, "malformed handshake message")
	}
	return nil
}

// Welcome answers a Hello. If Failure is set, the other fields are empty and the node hangs up. The
// kind of a failure tells the client how to proceed:
//
//	errs.AccessDenied  the token or key is not valid, or no longer
//	errs.Fenced        the incarnation has ended
//	errs.Busy          another mount uses the same credentials
//	errs.Unavailable   this node cannot tell; try again or try another
type Welcome struct {
	Failure *identity.Failure `json:"failure,omitempty"`

	Node        ids.NodeID    `json:"node,omitempty"`
	Clock       hlc.Timestamp `json:"clock,omitempty"` // the node's clock.Clock.Time
	ClockReport clock.Report  `json:"clock_report,omitzero"`
	MaxSkew     time.Duration `json:"max_skew,omitempty"`
	Shards      int           `json:"shards,omitempty"`
	Client      ids.NodeID    `json:"client,omitempty"`
	Incarnation uint32        `json:"incarnation,omitempty"`
	Grant       Grant         `json:"grant,omitzero"`
}

// A Grant limits what a client may do. The zero value allows everything.
type Grant struct {
	ReadOnly bool    `json:"read_only,omitempty"`
	Root     ids.Ino `json:"root,omitempty"` // the directory that confines the client, or 0
	Path     string  `json:"path,omitempty"` // the path of Root when the token was created
}

// Request asks a node for an action other than an operation of the router.
type Request struct {
	ID          uint64     `json:"id"`
	Action      Action     `json:"action"`
	Holder      ids.NodeID `json:"holder,omitempty"`      // for Fence
	Incarnation uint32     `json:"incarnation,omitempty"` // of Holder

	Watch mountcall.WatchRequest `json:"watch,omitzero"`
}

// Reply answers the Request with the same ID.
type Reply struct {
	ID       uint64            `json:"id"`
	Failure  *identity.Failure `json:"failure,omitempty"`
	Overview *control.Overview `json:"overview,omitempty"` // for Survey

	Watch mountcall.WatchReply `json:"watch,omitzero"`
}

// Cluster is what a client needs to know about the cluster. Its home node sends it after each
// change.
type Cluster struct {
	Nodes   []identity.Peer `json:"nodes"`
	Members []ids.NodeID    `json:"members"` // nodes and attached clients, ascending
	Silent  []ids.NodeID    `json:"silent"`  // nodes whose locks may be revoked
	// LastClient is the highest client ID. A client up to it is silent unless it is in Members.
	LastClient ids.NodeID `json:"last_client"`
}

// FailureOf returns the wire form of err, or nil.
func FailureOf(err error) *identity.Failure {
	if err == nil {
		return nil
	}
	return identity.ErrorResponse(err).Failure
}

// ErrorOf is the inverse of FailureOf.
func ErrorOf(f *identity.Failure) error { return (&identity.Response{Failure: f}).Err() }
