# What every release of the tests changes. No registry is reachable, and shorter delays keep the tests short.
image: { repository: localhost/strata, tag: test, pullPolicy: Never }
trial: { objectStore: { image: 'localhost/object-store:test' } }
compute: { lingerSeconds: 2 }
proxy: { drainSeconds: 6 }
