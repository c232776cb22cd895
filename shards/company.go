package shards

import (
	"time"

	"dfs/internal/ids"
)

// What a node sends waits until all that was sent before it, by anyone, is logged everywhere, and so does whoever reads the present. A
// ring full of data takes 100 ms on a busy disk, more on a slow link, and that is how long every other call would take while one
// program writes a large file. So once something that is not bulk had to wait behind it, or another node goes on reading, the data of a
// node takes up only a part of its ring for a while. Who writes alone has all of it, and is some 15 % faster for that.
const (
	bulk       = 128 << 10   // bytes of data in one operation; who sends less is likely to wait for the answer
	companyFor = time.Second // programs that wait for their answers have the next operation by then
	goesOn     = 3           // heartbeats; who reads for so long does not just look after what was written
	shared     = 16          // the part of the ring
	quiet      = 4 * shared  // the part that members may have logged without a word; it must be less, or nobody would go on
)

// noteReader takes note of whether a member says with its heartbeat that the present is read there.
func (n *Node) noteReader(v *activeView, r ids.Rank, reads bool) {
	if v.reads[r]++; !reads {
		v.reads[r] = 0
	}
	if v.reads[r] >= goesOn {
		for _, o := range n.orders {
			o.quick = true
		}
	}
}

// noteCompanyLocked draws the conclusion of what the last step brought.
func (n *Node) noteCompanyLocked(o *order) {
	if o.quick && o.outbox != nil && o.outbox.Used() > n.cfg.RingBytes/shared {
		o.company = n.cfg.Monotonic() + companyFor
	}
	o.quick = false
}

// crowdsLocked reports whether more data in the own ring would hold up others.
func (n *Node) crowdsLocked(o *order) bool {
	return o.outbox.Used() > n.cfg.RingBytes/shared && n.cfg.Monotonic() < o.company
}
