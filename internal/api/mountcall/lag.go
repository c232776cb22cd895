package mountcall

import "dfs/internal/leaf/hlc"

// FindLag finds the calls at or below a path that had returned by a retained moment, but took effect later.
var FindLag = Call[LagRequest, LagReply]{Method: "lag", Repeatable: true}

// LagRequest is the request of FindLag.
type LagRequest struct {
	Path     string
	At       hlc.Timestamp
	Followed int // see Target.Followed
}

// LagReply is the reply of FindLag.
type LagReply struct {
	Lag *Lag // nil if the moment has all calls that the caller may learn of
	// Doubt, unless it is "", says why the moment may lack further calls. It is a clause for the user.
	Doubt string `cbor:",omitempty"`
}

// A Lag says that calls had returned by a time, but took effect later. Its times are in Unix nanoseconds.
type Lag struct {
	Time   hlc.Timestamp `json:"time"`   // that was given
	Moment hlc.Timestamp `json:"moment"` // the first that has all of those calls
	// OnlyWrites says that all of the calls are writes to files that had been neither closed nor synced.
	OnlyWrites bool `json:"only_writes"`
}
