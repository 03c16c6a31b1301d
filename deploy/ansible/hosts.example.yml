# The machines of a cluster. Copy this file to hosts.yml and edit it.
#
# Name each machine by the IP address at which the others reach it. If you reach it at another one, add `ansible_host`.

all:
  vars:
    ansible_user: admin       # logs in by ssh, and may use sudo
    ansible_become: true
    # Only for a network that encrypts by itself: anyone who reaches the ports of a new cluster may then do everything.
    # insecure: true

# The viewleaders: 1, 3 or 5 machines.
viewleader:
  hosts:
    10.0.0.1:
    10.0.0.2:
    10.0.0.3:

# The storage nodes: 3 or more, and they may be the same machines. `zone` is optional.
storaged:
  hosts:
    10.0.0.1: { zone: rack-1 }
    10.0.0.2: { zone: rack-2 }
    10.0.0.3: { zone: rack-3 }
  vars:
    # Any setting of `storaged --help`, with underscores. `viewleader_settings` does the same for viewleaders,
    # for example their zone: viewleader_settings: { zone: "{{ zone }}" }
    storaged_settings: {}
