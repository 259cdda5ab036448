package scatter

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"
)

const maxAvoidedAddresses = 32

// A dialer connects to the addresses of one host name. Unlike net.Dialer, it also moves on from an address that accepts
// connections but fails requests.
type dialer struct {
	timeout time.Duration
	lookUp  func(ctx context.Context, host string) ([]string, error)
	connect dialFunc

	mu sync.Mutex
	// avoided ends with the address that has failed last.
	avoided []string
}

func newDialer(timeout time.Duration) *dialer {
	return &dialer{timeout: timeout, lookUp: net.DefaultResolver.LookupHost, connect: new(net.Dialer).DialContext}
}

func (d *dialer) dial(ctx context.Context, network, hostAndPort string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	host, port, err := net.SplitHostPort(hostAndPort)
	if err != nil {
		return nil, err
	}
	hosts, err := d.lookUp(ctx, host)
	for _, address := range d.rank(hosts, port) {
		share, cancel := context.WithTimeout(ctx, d.timeout/time.Duration(len(hosts)))
		var connection net.Conn
		connection, err = d.connect(share, network, address)
		cancel()
		if err == nil {
			return connection, nil
		}
		// A cancelled dial counts too, or attempts that are shorter than the share would never reach the next address.
		d.avoid(address)
		if ctx.Err() != nil {
			break
		}
	}
	return nil, err
}

// rank lists the addresses that have not failed, and then the others, starting with the oldest failure.
func (d *dialer) rank(hosts []string, port string) []string {
	addresses := make([]string, len(hosts))
	for i, host := range hosts {
		addresses[i] = net.JoinHostPort(host, port)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	slices.SortStableFunc(addresses, func(a, b string) int {
		return slices.Index(d.avoided, a) - slices.Index(d.avoided, b)
	})
	return addresses
}

func (d *dialer) avoid(address string) {
	if address == "" {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.avoided = append(slices.DeleteFunc(d.avoided, func(other string) bool { return other == address }), address)
	d.avoided = d.avoided[max(0, len(d.avoided)-maxAvoidedAddresses):]
}
