package registry

import (
	"context"

	"dfs/internal/leaf/hlc"
)

// givenUpKey holds a counter. What matters is its revision, which is the timestamp of its last change.
const givenUpKey = "given-up"

// NoteGivenUp records that the operator has just accepted the loss of operations that were durable.
func NoteGivenUp(ctx context.Context, c *Client) error {
	return Update(ctx, c, givenUpKey, func(count *uint64) (*uint64, error) {
		if count == nil {
			count = new(uint64)
		}
		*count++
		return count, nil
	})
}

// GivenUp returns the time of the last NoteGivenUp, or 0. A durable operation that is older may be missing
// although nothing was rolled back.
func GivenUp(s Snapshot) hlc.Timestamp { return hlc.Timestamp(s[givenUpKey].Revision) }

// GivenUp is the function GivenUp for the latest snapshot. It does not block.
func (c *Client) GivenUp() hlc.Timestamp {
	snapshot, _ := c.Snapshot()
	return GivenUp(snapshot)
}
