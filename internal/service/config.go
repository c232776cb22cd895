package service

import (
	"io"
	"log/slog"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// Defaults of Config.
const (
	DefaultLogLimit      = 1 << 30
	DefaultClientBuffer  = 1 << 20
	DefaultCheckInterval = 10 * time.Second
	DefaultTimeout       = 10 * time.Second
	DefaultStepTimeout   = time.Minute
)

// minBytes is the least LogLimit and ClientBuffer.
const minBytes, maxClientBuffer = 64 << 10, 64 << 30

// Config configures a copy. The copies of a service must agree on Name and Command only.
type Config struct {
	Name    string         // of the service; see streams.CheckName
	Command []string       // the server and its arguments
	Listen  string         // HOST:PORT for clients
	Data    string         // the node's data directory, in which the copy has its own directory
	Dial    session.Dialer // connects to that node

	// TLS, unless it is zero, is what clients must use.
	TLS TLSFiles
	// Sync holds each reply until its request is durable on all replicas of the stream.
	Sync bool
	// LogLimit is the size of the log in bytes at which a snapshot replaces it, or four times the
	// size of the server's data if that is more.
	LogLimit int64
	// ClientBuffer is the most bytes of replies that the copy holds for a client. Beyond that, the
	// server finds the connection full.
	ClientBuffer int64
	// CheckInterval is the least time between two comparisons of the copies.
	CheckInterval time.Duration
	// Timeout is how long clients wait for a quorum or for the server before the copy closes them.
	Timeout time.Duration
	// StepTimeout is how long the server may take for one step before the copy restarts it.
	StepTimeout time.Duration

	// Replace makes Command the command of an existing service. No other copy may be running.
	Replace bool
	// Skip lists the times of entries that no copy is to execute from now on. No other copy may be
	// running, unless they are skipped already.
	Skip []hlc.Timestamp
	// Force accepts a state that may differ from the one that clients have seen: that of a replay
	// with a replaced command, or of one that fails the recorded checks while no other copy can
	// help. For Import, it accepts data from an older version of the server.
	Force bool

	Logger    *slog.Logger
	ServerLog io.Writer            // receives the server's standard output and error; may be nil
	Serving   func(address string) // called each time the copy begins to serve
}

// Validate fails with errs.Invalid if a setting is out of range. It names settings as the flags of
// dfs replicate do.
func (c *Config) Validate() error {
	switch {
	case c.LogLimit < minBytes || c.ClientBuffer < minBytes:
		return errs.New(errs.Invalid, "--log-limit and --client-buffer must be at least %d KiB", minBytes>>10)
	case c.ClientBuffer > maxClientBuffer:
		return errs.New(errs.Invalid, "--client-buffer must be at most %d GiB", maxClientBuffer>>30)
	case (c.TLS.Cert == "") != (c.TLS.Key == "") || c.TLS.ClientCA != "" && c.TLS.Cert == "":
		return errs.New(errs.Invalid, "TLS needs both --tls-cert and --tls-key")
	case min(c.CheckInterval, c.Timeout, c.StepTimeout) < 10*time.Millisecond ||
		max(c.CheckInterval, c.Timeout, c.StepTimeout) > 24*time.Hour:
		return errs.New(errs.Invalid, "--check-interval, --timeout and --step-timeout must be between 10ms and 24h")
	}
	return streams.CheckName(c.Name)
}
