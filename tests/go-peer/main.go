// Go-peer runs one node of HashiCorp's memberlist for tests.
//
// Like the agent of this workspace, it reads commands from standard input, one a line. Its
// commands, events and fields have the names that they have in the agent. Every event and answer is
// one JSON object a line on standard output. The library's log goes to standard error.
//
//	go-peer --name a --bind 127.0.0.1:0 --join 127.0.0.1:7946
//	go-peer --decode
//	go-peer --fleet
//	go-peer --reliable MESSAGES SENDERS BYTES
//	go-peer --calls BYTES MESSAGES
//
// The command quit sends a leave message and stops the peer. The command shutdown and the end of
// the input stop it without a leave message.
//
// With --decode, the program starts no node. It decodes the packets and streams of its input with
// the library. With --fleet, it runs many nodes for the benchmark that compares libraries. With
// --reliable, it measures the rate of reliable messages between two nodes, and with --calls their
// CPU time.
package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/hashicorp/memberlist"
)

// Exit statuses, as the agent has them.
const (
	statusFailed   = 1
	statusBadFlags = 2
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == "--decode" {
		if err := decodeLines(os.Stdin, os.Stdout); err != nil {
			fail(statusFailed, err)
		}
		return
	}
	if len(os.Args) == 2 && os.Args[1] == "--fleet" {
		if err := runFleet(os.Stdin, os.Stdout); err != nil {
			fail(statusFailed, err)
		}
		return
	}
	if len(os.Args) == 5 && os.Args[1] == "--reliable" {
		if err := runReliable(os.Args[2:], os.Stdout); err != nil {
			fail(statusFailed, err)
		}
		return
	}
	if len(os.Args) == 4 && os.Args[1] == "--calls" {
		if err := runCalls(os.Args[2:], os.Stdout); err != nil {
			fail(statusFailed, err)
		}
		return
	}
	settings, err := readFlags(os.Args[1:])
	if err != nil {
		fail(statusBadFlags, err)
	}
	if err := run(settings); err != nil {
		fail(statusFailed, err)
	}
}

func fail(status int, err error) {
	fmt.Fprintf(os.Stderr, "error: %v\n", err)
	os.Exit(status)
}

func run(settings *settings) error {
	output := &output{}
	delegates := newDelegates(settings, output)
	node, err := memberlist.Create(delegates.configure(settings.config))
	if err != nil {
		return err
	}
	delegates.node.Store(node)
	written := output.start(ready(settings, node))

	peer := &peer{node: node, config: settings.config, delegates: delegates, output: output}
	if len(settings.join) > 0 {
		peer.join("--join", settings.join)
	}
	peer.serve(os.Stdin)
	// The exit closes the sockets. After Shutdown, a probe could still dial its TCP fallback, and
	// the exit could cut this connection before its label. The other peer would log an error.
	output.report("stopped", fields{"name": settings.config.Name})
	output.close()
	return <-written
}

func ready(settings *settings, node *memberlist.Memberlist) fields {
	config := settings.config
	// Create has replaced port 0 by a free port.
	about := fields{
		"name":      config.Name,
		"transport": "net",
		"addr":      joinAddr(config.BindAddr, config.BindPort),
		"advertise": node.LocalNode().Address(),
	}
	about.text("meta", []byte(settings.meta))
	if config.Label != "" {
		about["label"] = config.Label
	}
	return about
}

// serve executes commands until one of them stops the peer, or the input ends. So a peer does not
// outlive its driver.
func (p *peer) serve(input io.Reader) {
	lines := bufio.NewReader(input)
	for {
		line, err := lines.ReadString('\n')
		if line := strings.Trim(line, "\r\n"); strings.TrimSpace(line) != "" {
			if stop := p.execute(line); stop {
				return
			}
		}
		if err != nil {
			return
		}
	}
}
