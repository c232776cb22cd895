package wire

import (
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/ids"
	"dfs/shards/slow"
)

// maxReportedNodes bounds the lists in a SlowReport.
const maxReportedNodes = 1 << 10

// Encode implements Message.
func (m SlowReport) Encode() []byte {
	b := codec.AppendBool(codec.AppendUvarints([]byte{msgSlowReport}, uint64(m.View)), m.Alert)
	b = codec.AppendUvarints(b, uint64(m.Load.Sync), uint64(m.Load.Busy), uint64(m.Load.Logged), uint64(m.Cause))
	b = codec.AppendUvarints(codec.AppendBool(b, m.Demoted), uint64(m.Lag), m.Backlog, m.Received, uint64(m.Rate))
	return codec.AppendList(codec.AppendList(b, m.Accused), m.Lagging)
}

// Encode implements Message.
func (m Probe) Encode() []byte {
	return encoder(codec.AppendBool(encoder{msgProbe}.u64(uint64(m.SentAt)), m.Reply)).rest(m.Padding)
}

// Encode implements Message.
func (m Demote) Encode() []byte {
	v := m.Verdict
	return codec.AppendUvarints([]byte{msgDemote}, uint64(m.View), uint64(v.Node), uint64(v.Cause), uint64(v.Rate))
}

func (d *decoder) slowReport() SlowReport {
	return SlowReport{slow.Report{
		View: ids.ViewID(d.Uint32()), Alert: d.Bool(),
		Load:  slow.Load{Sync: d.duration(), Busy: d.duration(), Logged: slow.Rate(d.Uvarint())},
		Cause: d.cause(), Demoted: d.Bool(), Lag: d.duration(), Backlog: d.Uvarint(), Received: d.Uvarint(),
		Rate: slow.Rate(d.Uvarint()), Accused: d.nodes(), Lagging: d.nodes(),
	}}
}

func (d *decoder) demote() Demote {
	m := Demote{ids.ViewID(d.Uint32()), slow.Verdict{Node: d.node(), Cause: d.cause(), Rate: slow.Rate(d.Uvarint())}}
	d.Require(m.Verdict.Cause != slow.None)
	return m
}

func (d *decoder) duration() time.Duration {
	t := time.Duration(d.Uvarint())
	d.Require(t >= 0)
	return t
}

func (d *decoder) cause() slow.Cause {
	c := slow.Cause(d.Byte())
	d.Require(c <= slow.CPU)
	return c
}

func (d *decoder) node() ids.NodeID    { return ids.NodeID(d.Uint32()) }
func (d *decoder) nodes() []ids.NodeID { return codec.List(d.Count(maxReportedNodes), d.node) }
