package mux

import (
	"fmt"
	"testing"

	"dfs/internal/fabric"
	"dfs/tests/golden"
)

func TestGoldenMessages(t *testing.T) {
	var messages []message
	for k := kindData; k <= kindEcho; k++ {
		m := message{kind: k, session: 7}
		if k.hasKey() {
			m.key = Key{Group: 1, Epoch: 2}
			m.token = 3
		}
		messages = append(messages, m)
	}
	messages = append(messages, message{kind: kindData, session: 7, payload: []byte("payload")})
	golden.Check(t, "mux-messages", messages, func(m message) []byte { return m.append(nil) }, decode)

	// Both ends of a link derive the ID of a region.
	golden.Check(t, "mux-regions", []fabric.RegionID{0, 1, 1 << 40}, func(id fabric.RegionID) []byte {
		return fmt.Append(nil, physicalRegion(12345, id))
	}, nil)
}
