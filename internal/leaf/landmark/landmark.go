package landmark

import (
	"fmt"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Landmark is an operation that all members of its group have persisted. Two histories may have the same
// version, but not at the same nanosecond. Every history has the zero Landmark.
type Landmark struct {
	Version ids.Version   `json:"version"`
	Time    hlc.Timestamp `json:"time"`
}

// IsZero reports whether l names no operation.
func (l Landmark) IsZero() bool { return l.Version == 0 }

// String describes l for an error message.
func (l Landmark) String() string { return fmt.Sprintf("version %v of %v", l.Version, l.Time) }
