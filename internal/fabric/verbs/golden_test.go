package verbs

import (
	"fmt"
	"testing"

	"dfs/tests/golden"
)

func TestGoldenMessages(t *testing.T) {
	end := endpoint{number: 17, sequence: 18, lid: 19, mtu: 3, gid: [16]byte{1, 15: 2}, ethernet: true}
	golden.Check(t, "verbs-setup", []setupMsg{
		{kind: setupOffer, ok: true, end: end, receives: 64, portion: 4096},
		{kind: setupOffer, required: true, end: endpoint{iwarp: true}},
		{kind: setupConnected, ordered: true},
		{kind: setupResult, reason: "no"},
	}, setupMsg.encode, decodeSetup)

	notices := []notice{
		{kind: noticeRegion, key: 2, id: 3, addr: 4, size: 5}, {kind: noticeRevoke, id: 6}, {kind: noticeRevoked, id: 7},
		{kind: noticeDiscarded, id: 8}, {kind: noticeLookup, id: 9}, {kind: noticeAbsent, id: 10},
	}
	golden.Check(t, "verbs-notices", notices, func(n notice) []byte { return n.append(nil) },
		func(b []byte) (last notice, err error) {
			err = eachNotice(b, func(n notice) error {
				last = n
				return nil
			})
			return last, err
		})

	immediates := [][]int{{immWake, immMessage, immNotices, immCredits, immWords, immLast, immKindShift, wordsHeaderSize}}
	golden.Check(t, "verbs-immediates", immediates, func(values []int) []byte { return fmt.Append(nil, values) }, nil)
}
