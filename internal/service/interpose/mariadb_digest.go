package interpose

import (
	"bytes"
	"context"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
)

// mariadbAccount exists only until the adapter has logged in, and so appears in no dump. No client
// comes from its address.
const mariadbAccount = "'" + internalUser + "'@'127.0.0.1'"

// mariadbPassword passes the server's usual checks of strength.
func mariadbPassword(cfg *Config) string { return "Dfs-" + cfg.password() }

// mariadbSession prepares the adapter's session, which must neither wait for clients nor time out.
const mariadbSession = `SET SESSION sql_log_bin = 0, sql_log_off = 1, sql_mode = '', autocommit = 1,
	long_query_time = 31536000, wait_timeout = 31536000, max_statement_time = 0, lock_wait_timeout = 0,
	innodb_lock_wait_timeout = 0, tx_isolation = 'READ-UNCOMMITTED'`

// mariadbDigest returns the definition and a checksum of every table, and so also the accounts,
// routines and events. It leaves out the tables that a client has locked.
const mariadbDigest = `BEGIN NOT ATOMIC
	DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END;
	FOR t IN (
		SELECT CONCAT(q, REPLACE(table_schema, q, CONCAT(q, q)), q, '.',
			q, REPLACE(table_name, q, CONCAT(q, q)), q) AS name
		FROM information_schema.tables, (SELECT CHAR(96 USING utf8mb4) AS q) AS quote
		WHERE table_schema NOT IN ('information_schema', 'performance_schema', 'sys') ORDER BY BINARY name
	) DO
		EXECUTE IMMEDIATE CONCAT('SHOW CREATE TABLE ', t.name);
		EXECUTE IMMEDIATE CONCAT('CHECKSUM TABLE ', t.name, ' EXTENDED');
	END FOR;
	SELECT trigger_schema, trigger_name, event_object_table, action_statement FROM information_schema.triggers
	WHERE trigger_schema <> 'sys' ORDER BY 1, 2;
END`

// endMark is the result of the query that follows mariadbDigest.
const endMark = "the digest of dfs replicate ends here"

// The adapter's connections. The second is free while the first computes a digest.
const digestSession, controlSession = internalConn, internalConn + 1

// A mariadbAdapter keeps a session open, in which it computes digests. A clone would not do for that,
// because the data is in files that the server goes on changing. The session gets time slices like
// any other, so the server answers its clients while it reads a large table.
type mariadbAdapter struct {
	Open    bool     // the session is logged in
	Tail    []byte   // the end of its output
	Sum     [32]byte // of its output since the last endMark
	Pending int      // digests that it has been sent and has not completed

	result chan [32]byte // gets the last of them; closed if the session ends
}

func (k *mariadbAdapter) observe(*Batch) {}

func (k *mariadbAdapter) digesting() bool { return k.Open && k.Pending > 0 }

func (k *mariadbAdapter) receive(out Output) {
	if out.Conn != digestSession && k.Open && !out.Closed { // the loss of either session is reported
		return
	}
	k.Sum = sha256.Sum256(slices.Concat(k.Sum[:], out.Data))
	k.Tail = append(k.Tail[max(0, len(k.Tail)-512):], out.Data...)
	if bytes.Contains(k.Tail, []byte(endMark)) {
		k.Pending--
		if k.Pending == 0 && k.result != nil {
			k.result <- k.Sum
		}
		k.Tail = nil
		k.Sum = [32]byte{}
	}
	k.Open = k.Open && !out.Closed
	if out.Closed && k.result != nil {
		close(k.result)
		k.result = nil
	}
}

// packet frames a payload. See "Client/Server Protocol" in MariaDB's documentation.
func packet(sequence byte, payload string) []byte {
	return append(binary.LittleEndian.AppendUint32(nil, uint32(len(payload))|uint32(sequence)<<24), payload...)
}

func query(text string) []byte { return packet(0, "\x03"+text) }

// ask sends input, or opens the connection if there is none, and lets the server finish with it.
func (k *mariadbAdapter) ask(s *Server, conn uint64, input []byte) {
	var b Batch
	b.Step(s.cfg.Time, math.MaxInt32)
	if input == nil {
		b.Open(conn, math.MaxInt64)
	}
	b.Data(conn, input)
	k.Tail = nil
	s.run(&b) // the caller looks at s.err
}

// load logs in and removes the account. The sessions keep their privileges.
func (k *mariadbAdapter) load(s *Server) error {
	os.Remove(filepath.Join(s.cfg.Dir, mariadbInit))
	var ok bool
	for _, conn := range []uint64{controlSession, digestSession} {
		k.ask(s, conn, nil)
		k.ask(s, conn, loginPacket(k.Tail, mariadbPassword(&s.cfg)))
		ok = len(k.Tail) > 4 && k.Tail[4] == 0
		k.ask(s, conn, query(mariadbSession))
	}
	k.ask(s, controlSession, query("DROP USER "+mariadbAccount))
	k.Open = ok
	k.Sum = [32]byte{}
	return s.err
}

// Interrupt adds a step that ends the statements that MariaDB is executing, before they continue. Their
// clients get an error. It does nothing to other servers.
func (b *Batch) Interrupt(time int64) {
	b.Step(time, math.MaxInt32)
	b.add(recordHold, 0, nil)
	b.Data(controlSession, query(`BEGIN NOT ATOMIC
		DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END;
		FOR p IN (SELECT id FROM information_schema.processlist WHERE info IS NOT NULL AND id <> CONNECTION_ID()) DO
			KILL HARD QUERY p.id;
		END FOR;
	END`))
}

// loginPacket answers the server's greeting by the method mysql_native_password.
func loginPacket(greeting []byte, password string) []byte {
	var challenge []byte
	if _, rest, _ := bytes.Cut(greeting[min(5, len(greeting)):], []byte{0}); len(rest) >= 43 { // after the version
		challenge = slices.Concat(rest[4:12], rest[31:43])
	}
	once := sha1.Sum([]byte(password))
	twice := sha1.Sum(once[:])
	answer := sha1.Sum(append(challenge, twice[:]...))
	subtle.XORBytes(answer[:], answer[:], once[:])
	const capabilities = "\x00\x82\x02\x00" // PROTOCOL_41, SECURE_CONNECTION and MULTI_RESULTS
	const maxPacket, utf8mb4 = "\x00\x00\x00\x01", "\x2d"
	return packet(1, fmt.Sprintf("%s%s%s%s%s\x00\x14%s",
		capabilities, maxPacket, utf8mb4, make([]byte, 23), internalUser, answer))
}

// digest reads the tables after the given time. Every copy reads each row in the same step.
func (k *mariadbAdapter) digest(s *Server, time int64) PendingDigest {
	result := make(chan [32]byte, 1)
	if k.Open {
		k.result = result
		k.Pending++
		var b Batch
		b.Step(time, internalCalls)
		b.Data(digestSession, append(query(mariadbDigest), query(fmt.Sprintf("SELECT x'%x' AS mark", endMark))...))
		s.run(&b) // the caller looks at s.err
	} else {
		close(result)
	}
	return func(ctx context.Context) ([32]byte, error) {
		select {
		case sum, ok := <-result:
			if !ok {
				return sum, fmt.Errorf("%w: a session of %s has been refused or killed; dfs replicate --restart opens another",
					ErrBusy, internalUser)
			}
			return sum, nil
		case <-ctx.Done():
			return [32]byte{}, ctx.Err()
		}
	}
}
