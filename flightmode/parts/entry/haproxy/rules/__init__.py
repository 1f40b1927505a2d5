"""Pure rules that render the configurations of HAProxy and nginx, and interpret HAProxy's output."""
