package retain

import (
	"fmt"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

func timeKey(id byte, at hlc.Timestamp) []byte { return table.InoKey(id, ids.Ino(at), 9) }

func keyTime(key []byte) hlc.Timestamp { return hlc.Timestamp(table.KeyIno(key)) }

type decoder struct{ codec.Decoder }

func (d *decoder) ino() ids.Ino { return ids.Ino(d.Uvarint()) }

func (d *decoder) node() ids.NodeID { return ids.NodeID(d.Uint32()) }

func (d *decoder) timestamp() hlc.Timestamp {
	t := hlc.Timestamp(d.Uvarint())
	d.Require(t >= 0)
	return t
}

func panicf(format string, args ...any) { panic("retain: " + fmt.Sprintf(format, args...)) }
