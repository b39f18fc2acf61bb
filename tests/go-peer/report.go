package main

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"sync"
	"unicode/utf8"
	"unsafe"

	"github.com/hashicorp/memberlist"
)

// fields are the fields of one JSON object.
type fields map[string]any

// text adds bytes as text. Bytes that are not UTF-8 are added in hexadecimal, under a name that
// ends in _hex.
func (f fields) text(name string, bytes []byte) {
	if utf8.Valid(bytes) {
		f[name] = string(bytes)
	} else {
		f[name+"_hex"] = hex.EncodeToString(bytes)
	}
}

// output writes reports in order. It never blocks the caller, because the library calls its
// delegates under its own lock. Otherwise a slow reader of the output would block the node.
type output struct {
	lock  sync.Mutex
	lines [][]byte
	// Signals that there are lines, or that the output was closed. It holds one signal.
	more   chan struct{}
	closed bool
}

// start writes the event ready, then the reports that are already waiting, then later ones. The
// returned channel receives the result when everything is written.
func (o *output) start(ready fields) <-chan error {
	done := make(chan error, 1)
	o.lock.Lock()
	o.more = make(chan struct{}, 1)
	o.lines = append([][]byte{render("ready", ready)}, o.lines...)
	o.signal()
	o.lock.Unlock()
	go func() { done <- o.write() }()
	return done
}

func (o *output) report(event string, about fields) {
	line := render(event, about)
	o.lock.Lock()
	o.lines = append(o.lines, line)
	o.signal()
	o.lock.Unlock()
}

func (o *output) fail(command string, err error) {
	about := fields{"error": err.Error()}
	if command != "" {
		about["command"] = command
	}
	o.report("error", about)
}

func (o *output) close() {
	o.lock.Lock()
	o.closed = true
	o.signal()
	o.lock.Unlock()
}

func (o *output) signal() {
	select {
	case o.more <- struct{}{}:
	default:
	}
}

func (o *output) write() error {
	for range o.more {
		o.lock.Lock()
		lines, closed := o.lines, o.closed
		o.lines = nil
		o.lock.Unlock()
		for _, line := range lines {
			if _, err := os.Stdout.Write(line); err != nil {
				return err
			}
		}
		if closed {
			break
		}
	}
	return nil
}

func render(event string, about fields) []byte {
	about["event"] = event
	line, err := json.Marshal(about)
	if err != nil {
		// The values are texts, numbers and lists, which JSON can always represent.
		panic(err)
	}
	return append(line, '\n')
}

// nodeFields returns the fields of a node that the library exports.
func nodeFields(node *memberlist.Node) fields {
	about := fields{
		"name": node.Name,
		"addr": node.Address(),
		// 4 or 16. The library treats the two forms of an IPv4 address as different addresses.
		"addr_bytes": len(node.Addr),
		"vsn":        []int{int(node.PMin), int(node.PMax), int(node.PCur), int(node.DMin), int(node.DMax), int(node.DCur)},
	}
	about.text("meta", node.Meta)
	return about
}

// recordFields also returns the fields of a node that the library does not export.
func recordFields(record *nodeState) fields {
	about := nodeFields(&record.Node)
	about["state"] = stateName(record.State)
	about["incarnation"] = record.Incarnation
	return about
}

// recordOf returns the library's record of a node that was passed to an event delegate. The node is
// the record's first field. Use the record only in the delegate, where the library holds its lock.
func recordOf(node *memberlist.Node) *nodeState {
	return (*nodeState)(unsafe.Pointer(node))
}

func stateName(state memberlist.NodeStateType) string {
	switch state {
	case memberlist.StateAlive:
		return "alive"
	case memberlist.StateSuspect:
		return "suspect"
	case memberlist.StateDead:
		return "dead"
	case memberlist.StateLeft:
		return "left"
	default:
		return "unknown"
	}
}
