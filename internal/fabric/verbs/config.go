package verbs

import (
	"errors"
	"fmt"
	"net"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/fabric/tcp"
	"dfs/internal/leaf/ids"
)

// Mode selects when links use RDMA. The default is Auto.
type Mode string

// Values of Mode.
const (
	Auto     Mode = "auto"  // use RDMA if both ends support it, and TCP otherwise
	Required Mode = "verbs" // use RDMA or fail to connect
	Off      Mode = "tcp"   // always use TCP
)

// Config configures a Fabric. TCP must be valid for tcp.New, and TCP.Events receives the callbacks
// for both transports. All other fields are optional.
type Config struct {
	TCP  tcp.Config
	Mode Mode
	// OffReason is the Link.Reason reported when Mode is Off. The default cites the configuration
	// key.
	OffReason string
	// Device names the adapter to use. If it is empty, the fabric prefers the adapter with the
	// address of TCP.Listener, then the first usable one.
	Device string
	// Advertised selects the adapter instead if TCP.Listener listens on all addresses. It may be
	// nil.
	Advertised net.IP

	// MaxQueued limits the bytes of small writes, words and messages queued for one peer. Exceeding
	// it drops the link. The minimum is fabric.MaxMessage and the default 256 MiB.
	MaxQueued int
	// RevokeTimeout is how long Deregister waits for peers to acknowledge before it drops their
	// links. The default is 2 s.
	RevokeTimeout time.Duration
	// ProbeTimeout limits the check that a new queue pair can reach its peer. The default is 3 s.
	ProbeTimeout time.Duration
	// Spin is the longest that a link's reader busy-polls before it sleeps. The default is 100 us.
	Spin time.Duration

	sizes queueSizes                     // overridden by tests
	find  func(c Config) (device, error) // opens the adapter; overridden by tests
}

const (
	minReceives = 16
	minPortion  = 256
	// reservedCredits and reservedSendSlots are held back for credit updates, so that two ends that
	// both need credits cannot deadlock.
	reservedCredits   = 8
	reservedSendSlots = 8
	// maxWriteSize is the maximum size of one RDMA WRITE in bytes.
	maxWriteSize = 128 << 10
	// pollAttempts is how many times an idle reader polls for completions per call. It holds the
	// peer's lock meanwhile, which delays senders.
	pollAttempts = 32
	// maxInFlight limits a link's posted but uncompleted bytes.
	maxInFlight = 8 << 20
	// copyMax is the largest write that is copied when queued.
	copyMax = 512
	// maxEarlyFailures is the number of consecutive early failures after which a link falls back to
	// TCP.
	maxEarlyFailures = 3
	// minStableUptime is the uptime below which a link's failure counts as early.
	minStableUptime = 10 * time.Second
)

func (c Config) withDefaults() Config {
	if c.Mode == "" {
		c.Mode = Auto
	}
	if c.MaxQueued == 0 {
		c.MaxQueued = 256 << 20
	}
	if c.RevokeTimeout == 0 {
		c.RevokeTimeout = 2 * time.Second
	}
	if c.ProbeTimeout == 0 {
		c.ProbeTimeout = 3 * time.Second
	}
	if c.Spin == 0 {
		c.Spin = 100 * time.Microsecond
	}
	if c.sizes == (queueSizes{}) {
		c.sizes = queueSizes{sends: 256, receives: 256, portion: 4096, stage: 1 << 20}
	}
	if c.find == nil {
		c.find = findDevice
	}
	c.TCP.Events = c.TCP.Events.WithDefaults()
	return c
}

func (c Config) validate() error {
	var all []error
	if c.Mode != Auto && c.Mode != Required && c.Mode != Off {
		all = append(all, fmt.Errorf("fabric/verbs: Mode %q must be %q, %q or %q", c.Mode, Auto, Required, Off))
	}
	if c.MaxQueued < fabric.MaxMessage {
		all = append(all, fmt.Errorf("fabric/verbs: MaxQueued %d must be at least %d", c.MaxQueued, fabric.MaxMessage))
	}
	if s := c.sizes; s.sends < 4*reservedSendSlots || s.receives < minReceives || s.receives > maxCredits ||
		s.portion < minPortion || s.stage < 8*s.portion {
		all = append(all, fmt.Errorf("fabric/verbs: queue sizes %+v are out of range", s))
	}
	return errors.Join(all...)
}

// Link describes the connection to one peer.
type Link struct {
	Peer      ids.NodeID
	Up        bool
	Transport string // "tcp" or "verbs DEVICE"; "" if not connected
	Reason    string // why the link is down or not using RDMA
}
