package delay

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// The ports from slowPorts up belong to the slow link.
const slowPorts, slowPortMask = 0xe000, 0xe000

// SlowLink limits each direction of the connections that begin between UseSlowLink(true) and
// UseSlowLink(false). All of those share one link. The process must have a network namespace of its own.
func SlowLink(megabitsPerSecond int) error {
	commands := []string{"ip link set lo up", "tc qdisc add dev lo root handle 1: htb"}
	for i, port := range []string{"sport", "dport"} {
		class := fmt.Sprint("1:", i+1)
		commands = append(commands,
			fmt.Sprintf("tc class add dev lo parent 1: classid %s htb rate %dmbit quantum 65536", class, megabitsPerSecond),
			fmt.Sprintf("tc qdisc add dev lo parent %s bfifo limit 128kb", class),
			fmt.Sprintf("tc filter add dev lo parent 1: protocol ip u32 match ip %s %d %#x flowid %s",
				port, slowPorts, slowPortMask, class))
	}
	for _, command := range commands {
		words := strings.Fields(command)
		if out, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", command, err, bytes.TrimSpace(out))
		}
	}
	return UseSlowLink(false)
}

// UseSlowLink says whether new connections take the link of SlowLink. It works by the range from
// which the kernel chooses their local ports.
func UseSlowLink(slow bool) error {
	ports := fmt.Sprint(32768, slowPorts-1)
	if slow {
		ports = fmt.Sprint(slowPorts, 65535)
	}
	return os.WriteFile("/proc/sys/net/ipv4/ip_local_port_range", []byte(ports), 0)
}
