package control

import (
	"bytes"
	"encoding/json"
	"io"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// Maximum message sizes in bytes (C1).
const (
	MaxRequest  = 4 << 10
	MaxResponse = 4 << 20
)

// Protocol is the version of the message format.
const Protocol = 1

// The commands.
const (
	CommandStatus  = "status"  // returns Response.Status
	CommandStop    = "stop"    // starts a clean shutdown and returns at once
	CommandToken   = "token"   // returns Response.Token for Request.Lifetime and Request.Node
	CommandRemove  = "remove"  // removes Request.Node from the cluster
	CommandLeave   = "leave"   // decommissions and stops this node
	CommandLosses  = "losses"  // a dry run of remove or, if Request.Node is 0, of leave; returns Response.Losses
	CommandReload  = "reload"  // executes the installed binary; returns when the mount pauses
	CommandMove    = "move"    // sets the address of Request.Node to Request.Address
	CommandScrub   = "scrub"   // verifies a replica from Request.Group, .Part and .From; returns Response.Scrub
	CommandCompare = "compare" // compares the replicas of the node's groups; returns Response.Comparisons
	CommandRetain  = "retain"  // sets the retention policy to Request.Policy

	CommandReplicas = "replicas" // sets the number of copies of data to Request.Replicas

	CommandAcceptClock = "accept-clock" // follows the system clock; returns Response.Status

	CommandClientToken  = "client-token"  // returns Response.Token for Request.Lifetime, ReadOnly and Path
	CommandTokens       = "tokens"        // returns Response.Tokens
	CommandRevokeToken  = "revoke-token"  // revokes Request.Token; returns it in Response.Tokens
	CommandClients      = "clients"       // returns Response.Clients
	CommandRevokeClient = "revoke-client" // revokes the client with the ID Request.Node

	CommandBudget  = "budget"  // sets the cluster's history budget to Request.Limits.History
	CommandHistory = "history" // measures the space used by history; returns Response.History
)

// commands maps each command to its timeout (C3). Commands that need a quorum get longer.
var commands = map[string]time.Duration{
	CommandStatus: Timeout, CommandStop: Timeout, CommandToken: Timeout, CommandAcceptClock: Timeout,
	CommandRemove: LongTimeout, CommandLeave: LongTimeout, CommandMove: LongTimeout, CommandReload: LongTimeout,
	CommandScrub: LongTimeout, CommandCompare: LongTimeout, CommandRetain: LongTimeout, CommandLosses: LongTimeout,
	CommandBudget: LongTimeout, CommandHistory: LongTimeout, CommandReplicas: LongTimeout,
	CommandClientToken: LongTimeout, CommandTokens: LongTimeout, CommandRevokeToken: LongTimeout,
	CommandClients: LongTimeout, CommandRevokeClient: LongTimeout,
}

// Request is a command and its arguments. The Command constants say which fields apply.
type Request struct {
	Protocol int    `json:"protocol"`
	Command  string `json:"command"`

	Lifetime int64       `json:"lifetime,omitempty"` // token: validity in seconds
	Node     ids.NodeID  `json:"node,omitempty"`     // token: ID to replace, or 0; remove, move: the target
	Force    bool        `json:"force,omitempty"`    // remove, leave, replicas: skip the checks and waits
	Replace  bool        `json:"replace,omitempty"`  // losses: Node is to be replaced, not removed
	Address  string      `json:"address,omitempty"`
	Replicas int         `json:"replicas,omitempty"`
	From     uint64      `json:"from,omitempty"`  // scrub: where to start in Part
	Part     int         `json:"part,omitempty"`  // scrub: the log, the index or the checkpoint
	Again    bool        `json:"again,omitempty"` // scrub: the caller is waiting for a rebuild
	Group    ids.Group   `json:"group,omitempty"` // scrub: the replica that From refers to
	Skip     []ids.Group `json:"skip,omitempty"`  // compare: groups to leave out
	Policy   Policy      `json:"policy,omitzero"`
	Limits   Limits      `json:"limits,omitzero"`

	Token    string `json:"token,omitempty"` // a token, or a prefix of its ID
	ReadOnly bool   `json:"read_only,omitempty"`
	Path     string `json:"path,omitempty"` // a directory, relative to the root of the filesystem

	Ino ids.Ino `json:"ino,omitempty"`
}

// Response holds either Error or the result of the command.
type Response struct {
	Error  *Failure `json:"error,omitempty"`
	Status *Status  `json:"status,omitempty"`
	Token  string   `json:"token,omitempty"`
	Scrub  *Scrub   `json:"scrub,omitempty"`
	Moving bool     `json:"moving,omitempty"` // leave: data is still moving; repeat the request

	Pending   bool       `json:"pending,omitempty"`   // move: there is no quorum; the node commits it later
	Displaced ids.NodeID `json:"displaced,omitempty"` // move: another node that still has the address

	Losses []string `json:"losses,omitempty"` // sentences on the groups that would lose changes or are down

	Tokens  []Token  `json:"tokens,omitempty"`
	Clients []Client `json:"clients,omitempty"`

	History *History `json:"history,omitempty"`

	Comparisons []Comparison `json:"comparisons,omitempty"` // by group
}

// Comparison is the result of comparing the logs and the states of a group's replicas.
type Comparison struct {
	Group ids.Group `json:"group"`
	// Running means that there is no result yet. The caller repeats the request, and lists the groups
	// that it no longer needs in Request.Skip.
	Running bool   `json:"running,omitempty"`
	Error   string `json:"error,omitempty"` // why the replicas could not be compared

	Version   string       `json:"version,omitempty"`   // of the states, VIEW.NUMBER
	Members   []ids.NodeID `json:"members,omitempty"`   // the replicas that were compared
	Absent    []ids.NodeID `json:"absent,omitempty"`    // those that are down or catching up
	Differing []ids.NodeID `json:"differing,omitempty"` // all members if there is no majority
}

// Scrub is the result of verifying part of a replica.
type Scrub struct {
	Groups   []ids.Group `json:"groups"`         // of which the node has or should have a replica, ascending
	Part     int         `json:"part,omitempty"` // for the next Request.Part
	Next     uint64      `json:"next"`           // for the next Request.From
	End      uint64      `json:"end,omitempty"`  // where Next ends in this part, or 0 if it is unknown
	Done     bool        `json:"done"`           // the end of the replica was reached
	Records  int64       `json:"records"`
	Bytes    int64       `json:"bytes"`
	Repaired int64       `json:"repaired"`
	Damaged  []string    `json:"damaged,omitempty"` // describes each corruption that was not repaired
	// Rewritten holds the paths of small files that the node has repaired from its memory.
	Rewritten []string `json:"rewritten,omitempty"`
	// Rebuild is set if the replica is being replaced. The caller waits, and starts over.
	Rebuild *Rebuild `json:"rebuild,omitempty"`
}

// Rebuild describes a replica that is damaged or incomplete.
type Rebuild struct {
	Reason   string `json:"reason"`
	Progress int64  `json:"progress"`           // changes while the rebuild advances
	Stuck    bool   `json:"stuck,omitempty"`    // waiting will not help
	Starting bool   `json:"starting,omitempty"` // the replica does not run yet, but nothing is known to be wrong
	Hint     string `json:"hint"`               // what to do if the rebuild does not finish
}

// Failure is the wire form of an error.
type Failure struct {
	Kind errs.Kind `json:"kind"`
	Text string    `json:"text"`
	Hint string    `json:"hint,omitempty"`
}

// failure encodes err as a response.
func failure(err error) Response {
	return Response{Error: &Failure{Kind: errs.KindOf(err), Text: err.Error(), Hint: hint.Of(err)}}
}

// err restores the error with its kind and hint.
func (f *Failure) err() error {
	err := errs.New(f.Kind, "%s", f.Text)
	if f.Hint != "" {
		return hint.Add(err, "%s", f.Hint)
	}
	return err
}

const hintVersion = "use the dfs binary that the node was started with"

// DecodeRequest reads and checks one request (C1, C2).
func DecodeRequest(r io.Reader) (Request, error) {
	var req Request
	err := decodeLine(r, MaxRequest, true, &req)
	if errs.KindOf(err) == errs.Invalid {
		err = hint.Add(err, hintVersion)
	}
	if err != nil {
		return Request{}, err
	}
	if req.Protocol != Protocol {
		err := errs.New(errs.NotSupported, "the node speaks protocol %d, the request is of protocol %d", Protocol,
			req.Protocol)
		return Request{}, hint.Add(err, hintVersion)
	}
	if commands[req.Command] == 0 {
		return Request{}, hint.Add(errs.New(errs.NotSupported, "the node does not know the command %q", req.Command),
			hintVersion)
	}
	return req, nil
}

// DecodeResponse reads one response. It ignores unknown fields, which a newer node may send.
func DecodeResponse(r io.Reader) (Response, error) {
	var resp Response
	err := decodeLine(r, MaxResponse, false, &resp)
	return resp, err
}

// decodeLine reads one line of at most limit bytes. If strict, it refuses fields that it does not
// know.
func decodeLine(r io.Reader, limit int, strict bool, into any) error {
	line, err := readLine(r, limit)
	if err != nil {
		return err
	}
	dec := json.NewDecoder(bytes.NewReader(line))
	if strict {
		dec.DisallowUnknownFields()
	}
	if err := dec.Decode(into); err != nil {
		return errs.Wrap(errs.Invalid, err, "malformed message")
	}
	if _, err := dec.Token(); err != io.EOF { // dec.More would miss a stray bracket
		return errs.New(errs.Invalid, "trailing data after the message")
	}
	return nil
}

// readLine reads up to a newline or the end, keeping no more than limit bytes.
func readLine(r io.Reader, limit int) ([]byte, error) {
	var line []byte
	chunk := make([]byte, 1024)
	for {
		n, err := r.Read(chunk)
		line = append(line, chunk[:n]...)
		if end := bytes.IndexByte(line, '\n'); end >= 0 {
			line, err = line[:end], io.EOF
		}
		switch {
		case len(line) > limit:
			return nil, errs.New(errs.TooLarge, "message is longer than %d bytes", limit)
		case err == io.EOF && len(line) == 0:
			return nil, errs.New(errs.Unavailable, "the connection was closed without a message")
		case err == io.EOF:
			return line, nil
		case err != nil:
			return nil, errs.Wrap(errs.Unavailable, err, "read message")
		}
	}
}

// encodeLine writes v as one line.
func encodeLine(w io.Writer, v any) error {
	line, err := json.Marshal(v)
	if err != nil {
		return errs.Wrap(errs.Invalid, err, "encode message")
	}
	_, err = w.Write(append(line, '\n'))
	return err
}
