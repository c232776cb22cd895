package wire

import (
	"bytes"

	"dfs/shards/group"
)

// MaxPageRows is the most rows that a router asks for in one request.
const MaxPageRows = 8192

// PageBytes is the size from which a response takes no more rows.
const PageBytes = 512 << 10

// AddRow copies a row into the page p, and adds the row's bytes to *size. If the page is full,
// AddRow sets p.More instead, and returns false.
func (p *Response) AddRow(row group.Row, limit int, size *int) bool {
	p.More = len(p.Rows) >= max(limit, 1) || *size >= PageBytes
	if !p.More {
		row.Key = bytes.Clone(row.Key)
		row.Value = bytes.Clone(row.Value)
		p.Rows = append(p.Rows, row)
		*size += RowSize(row)
	}
	return !p.More
}

// RowSize returns about how many bytes a row takes in a response.
func RowSize(row group.Row) int { return 16 + len(row.Key) + len(row.Value) }

// ContinueAfter makes a scan skip the rows up to and including row.
func (q *Request) ContinueAfter(row group.Row) {
	if q.Verb == VerbHistory {
		q.At = row.Since - 1
	} else {
		q.Key = append(bytes.Clone(row.Key), 0)
	}
}
