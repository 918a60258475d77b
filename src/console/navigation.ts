/** Connects the router to the URL fragment. Every link and redirect passes through here, and so keeps the branch. */
import { useLocation } from 'wouter-preact';
import { useHashLocation } from 'wouter-preact/use-hash-location';
import { keepSelection, parsePlace, type Place } from './place.ts';

export function usePlace(): Place {
  // The router only triggers the rendering. Its location is decoded already, and would be decoded again.
  useLocation();
  return parsePlace(location.hash.slice(1));
}

export function useConsoleLocation(): [string, typeof navigate] {
  return [useHashLocation()[0], navigate];
}

export function hrefOf(link: string): string {
  return `#${keepSelection(link, parsePlace(location.hash.slice(1)))}`;
}

/** Replaces the router's own function, which would move the query string out of the fragment. */
function navigate(link: string, { replace = false } = {}): void {
  history[replace ? 'replaceState' : 'pushState'](null, '', hrefOf(link));
  dispatchEvent(new HashChangeEvent('hashchange'));
}
