package order

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"dfs/internal/streams"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sums is the checksum of a server's output. It does not depend on how the output is split.
type sums struct {
	crc  uint32
	conn [8]byte // of the last output
}

func (s *sums) add(conn uint64, data []byte) {
	if conn != binary.LittleEndian.Uint64(s.conn[:]) {
		binary.LittleEndian.PutUint64(s.conn[:], conn)
		s.crc = crc32.Update(s.crc, castagnoli, s.conn[:])
	}
	s.crc = crc32.Update(s.crc, castagnoli, data)
}

// A round is the vote that a Check begins.
type round struct {
	version uint64             // of the Check, or of the entry that ended the last round
	digest  bool               // the reports include the state
	waiting []streams.MemberID // the members that were ready at the Check, and have not reported
	reports []Message
	decided bool
	own     Sum
}

// WantsDigest reports whether the last Check asks for the server's digest.
func (c *Core) WantsDigest() bool { return c.round.digest }

// Record takes the server's digest for the last Check, or zero if it has none. It returns the
// report, which the caller should send if it is ready.
func (c *Core) Record(state [32]byte) Message {
	c.round.own, c.sums = Sum{State: state, Output: c.sums.crc}, sums{}
	return Message{Kind: Report, Ref: c.round.version, Sum: c.round.own}
}

// OutputDiffers reports whether copies have reported different output since the last digest. That
// alone is no divergence if the server has a digest: replies may include memory usage, for example.
func (c *Core) OutputDiffers() bool { return c.usage.suspect }

func (c *Core) check(m *Message) Effect {
	if r := &c.round; !r.decided && len(r.reports) > 0 && c.votes(r.reports[0].Sum) < len(r.reports) {
		r.waiting = nil // the members that could settle the conflict are too slow
		return c.tally()
	}
	c.round = round{version: c.at.Version, digest: m.Digest && c.cfg.Digests, waiting: slices.Clone(c.header.Ready)}
	c.usage.check(c.at.Time, c.round.digest, m.Cost)
	return Checked
}

func (c *Core) report(m *Message) Effect {
	r := &c.round
	i := slices.Index(r.waiting, m.From)
	if i < 0 {
		return None
	}
	r.waiting, r.reports = slices.Delete(r.waiting, i, i+1), append(r.reports, *m)
	c.usage.suspect = c.usage.suspect || m.Sum.Output != r.reports[0].Sum.Output
	return c.tally()
}

// agree compares the state if the server has a digest, and otherwise the output.
func (c *Core) agree(a, b Sum) bool {
	if c.cfg.Digests {
		return a.State == b.State
	}
	return a.Output == b.Output
}

func (c *Core) votes(sum Sum) (n int) {
	for _, m := range c.round.reports {
		if c.agree(m.Sum, sum) {
			n++
		}
	}
	return n
}

// tally decides the round if it can (OR4).
func (c *Core) tally() Effect {
	r := &c.round
	r.waiting = slices.DeleteFunc(r.waiting, func(m streams.MemberID) bool { return !c.isReady(m) })
	if r.decided || len(r.reports) == 0 {
		return None
	}
	for _, m := range r.reports {
		if 2*c.votes(m.Sum) > len(r.reports)+len(r.waiting) {
			return c.decide(m.Sum)
		}
	}
	if len(r.waiting) > 0 {
		return None
	}
	if i := slices.IndexFunc(r.reports, func(m Message) bool { return c.isReady(m.From) }); i >= 0 && c.cfg.Saves {
		return c.pause(r.reports[i].From)
	}
	return c.decide(r.reports[0].Sum)
}

func (c *Core) decide(verdict Sum) Effect {
	c.round.decided = true
	if c.agree(c.round.own, verdict) {
		return None
	}
	return Diverged
}
