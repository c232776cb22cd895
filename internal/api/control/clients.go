package control

import (
	"time"

	"dfs/internal/leaf/ids"
)

// The values of Client.State.
const (
	ClientMounted   = "mounted"
	ClientUnmounted = "unmounted"
	ClientExpired   = "expired" // silent for a lease; others may revoke its locks
	ClientProgram   = "program" // it calls objects, and never mounts
	ClientRevoked   = "revoked"
)

// Client is a machine that may mount the filesystem, or call objects, without storing any data.
type Client struct {
	Number   uint32     `json:"client"`
	Name     string     `json:"name"` // HOST:MOUNTPOINT, as the client reports it
	State    string     `json:"state"`
	Since    time.Time  `json:"since,omitzero"`    // the last change of State or Home
	Home     ids.NodeID `json:"home,omitempty"`    // the node that watches it, while it is mounted
	Address  string     `json:"address,omitempty"` // from where it last connected to a home
	ReadOnly bool       `json:"read_only"`
	Path     string     `json:"path,omitempty"`    // the directory that confines it
	Objects  []string   `json:"objects,omitempty"` // those that a program may call
	Label    string     `json:"label,omitempty"`   // given by the issuer of its token
	Losses   Losses     `json:"losses,omitzero"`   // known only to the client's home
}

// The values of Token.State.
const (
	TokenUnused  = "unused"
	TokenUsed    = "used"
	TokenValid   = "valid" // of an issuer, which can use it again and again
	TokenExpired = "expired"
	TokenRevoked = "revoked"
)

// Token describes a join token, a client token or an issuer token, without its secret.
type Token struct {
	ID       string     `json:"id"`
	Client   bool       `json:"client"`
	Issuer   bool       `json:"issuer,omitempty"` // it issues client tokens
	State    string     `json:"state"`
	Expires  time.Time  `json:"expires"`
	Replace  ids.NodeID `json:"replace,omitempty"` // join token: the node that it replaces
	ReadOnly bool       `json:"read_only,omitempty"`
	Path     string     `json:"path,omitempty"`
	Objects  []string   `json:"objects,omitempty"`
	UsedBy   uint32     `json:"used_by,omitempty"` // client token: the number of its client
}
